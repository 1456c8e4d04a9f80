package datapath

// The BPF objects are committed, so that building Causeway does not need clang. CI
// regenerates them with this compiler, from Debian 12, and fails if they differ.
//
// bpf2go compiles the objects from which Go types come. The first has the shared maps.
//
//go:generate go tool bpf2go -cc clang-16 -strip llvm-strip-16 -go-package datapath -target bpfel -type ip_addr -type session_key -type session -type export_key -type gateway_port -type backend -type slot_key -type split -type maglev_page -type l7_address_key -type l7_target -type nat bpf bpf/maps.c -- -O2 -Wall -Werror -Ibpf
//go:generate go tool bpf2go -cc clang-16 -strip llvm-strip-16 -go-package datapath -target bpfel -no-global-types -type flow_sweep tracker bpf/flows.c -- -O2 -Wall -Werror -Ibpf
//go:generate go tool bpf2go -cc clang-16 -strip llvm-strip-16 -go-package datapath -target bpfel -no-global-types -type subject -type rule_key -type effect -type class_key -type named_key -type named -type link_tuple -type nat_tuple -type detour -type question -type connection judge bpf/policy.c -- -O2 -Wall -Werror -Ibpf
//go:generate go tool bpf2go -cc clang-16 -strip llvm-strip-16 -go-package datapath -target bpfel -no-global-types -type conn_request -type conn_peak -type conn_job -type conn_tally -type conn_table sweep bpf/nat_sweep.c -- -O2 -Wall -Werror -Ibpf

// The other objects get bindings only for their programs and for the maps that are not shared.
//
//go:generate go run ./internal/bpfgen pod bpf/pod.c
//go:generate go run ./internal/bpfgen chained bpf/chained.c
//go:generate go run ./internal/bpfgen delivery bpf/delivery.c
//go:generate go run ./internal/bpfgen mover bpf/mover.c
//go:generate go run ./internal/bpfgen timeouts bpf/timeouts.c
//go:generate go run ./internal/bpfgen intercept bpf/intercept.c
//go:generate go run ./internal/bpfgen overlay bpf/overlay.c
//go:generate go run ./internal/bpfgen underlay bpf/underlay.c
//go:generate go run ./internal/bpfgen wireguard bpf/wireguard.c
//go:generate go run ./internal/bpfgen socket bpf/socket.c
//go:generate go run ./internal/bpfgen proxy bpf/proxy.c
//go:generate go run ./internal/bpfgen outside bpf/outside.c
//go:generate go run ./internal/bpfgen outsideL3 bpf/outside_l3.c
//go:generate go run ./internal/bpfgen otherLinks bpf/links.c
//go:generate go run ./internal/bpfgen policySweep bpf/policy_sweep.c
