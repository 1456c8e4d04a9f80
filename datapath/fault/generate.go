package fault

// The object is committed, like those of the datapath; see ../generate.go.
//
//go:generate go tool bpf2go -cc clang-16 -strip llvm-strip-16 -go-package fault -target bpfel -type ip_addr fault bpf/fault.c -- -O2 -Wall -Werror -I../bpf
