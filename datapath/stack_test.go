package datapath_test

import (
	"bytes"
	"embed"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
)

// The limits of check_max_stack_depth in Linux 6.1. Newer kernels count less
// strictly, so loading a program on them does not show that it fits.
const (
	stackLimit         = 512
	stackAlignment     = 32
	frameLimit         = 8
	tailCallStackLimit = 256 // for the callers of a function that makes a tail call

	// stackBudget leaves room for a fix that must not wait for a refactoring.
	stackBudget = stackLimit - 96
)

// bpfFunction is a node in a program's call graph.
type bpfFunction struct {
	frame     int // in bytes, before rounding
	callees   []string
	tailCalls bool
}

// callGraph splits a program into its functions. A frame's size is the lowest
// offset from the frame pointer that is accessed, or whose address is taken.
// Unlike the verifier, it also counts dead code.
func callGraph(insns asm.Instructions) map[string]*bpfFunction {
	graph := map[string]*bpfFunction{}
	var f *bpfFunction
	var holdsFP [asm.RFP + 1]bool
	for _, ins := range insns {
		if name := ins.Symbol(); name != "" {
			f = &bpfFunction{}
			graph[name] = f
		}
		switch op, class := ins.OpCode, ins.OpCode.Class(); {
		case ins.IsFunctionReference(): // A call, or a helper's callback.
			if !slices.Contains(f.callees, ins.Reference()) {
				f.callees = append(f.callees, ins.Reference())
			}
		case ins.IsBuiltinCall():
			f.tailCalls = f.tailCalls || ins.Constant == int64(asm.FnTailCall)
		case class == asm.LdXClass && ins.Src == asm.RFP, class.IsStore() && ins.Dst == asm.RFP:
			f.frame = max(f.frame, -int(ins.Offset))
		case class.IsALU():
			if op == asm.Add.Op(asm.ImmSource) && holdsFP[ins.Dst] {
				f.frame = max(f.frame, -int(ins.Constant))
			}
			holdsFP[ins.Dst] = op == asm.Mov.Op(asm.RegSource) && ins.Src == asm.RFP
		}
	}
	return graph
}

// stackUse is the worst case over a program's call chains.
type stackUse struct {
	bytes         int
	chain         string // the chain that uses those bytes
	frames        int
	underTailCall int // the bytes of the callers of a function that makes a tail call
}

func measureStack(insns asm.Instructions) (use stackUse) {
	graph := callGraph(insns)
	var visit func(name string, depth int, chain []string)
	visit = func(name string, depth int, chain []string) {
		f := graph[name]
		if f.tailCalls {
			use.underTailCall = max(use.underTailCall, depth)
		}
		depth += (max(f.frame, 1) + stackAlignment - 1) / stackAlignment * stackAlignment
		chain = append(chain, fmt.Sprintf("%s (%d)", name, f.frame))
		use.frames = max(use.frames, len(chain))
		if depth > use.bytes {
			use.bytes = depth
			use.chain = strings.Join(chain, " > ")
		}
		for _, callee := range f.callees {
			visit(callee, depth, chain)
		}
	}
	visit(insns.Name(), 0, nil)
	return use
}

//go:embed *_bpfel.o
var compiledObjects embed.FS

// TestStackBudget logs each program's deepest call chain with -v.
func TestStackBudget(t *testing.T) {
	objects, err := compiledObjects.ReadDir(".")
	if err != nil {
		t.Fatal(err)
	}
	for _, object := range objects {
		elf, err := compiledObjects.ReadFile(object.Name())
		if err != nil {
			t.Fatal(err)
		}
		spec, err := ebpf.LoadCollectionSpecFromReader(bytes.NewReader(elf))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range slices.Sorted(maps.Keys(spec.Programs)) {
			use := measureStack(spec.Programs[name].Instructions)
			t.Logf("%s: %d bytes, %d frames: %s", name, use.bytes, use.frames, use.chain)
			if use.bytes > stackBudget {
				t.Errorf("%s uses %d bytes of stack, want at most %d; see bpf/lib/README.md",
					name, use.bytes, stackBudget)
			}
			if use.frames > frameLimit {
				t.Errorf("%s nests %d functions, want at most %d", name, use.frames, frameLimit)
			}
			if use.underTailCall >= tailCallStackLimit {
				t.Errorf("%s makes a tail call from a function whose callers use %d bytes of stack, want less than %d",
					name, use.underTailCall, tailCallStackLimit)
			}
		}
	}
}

func TestMeasureStack(t *testing.T) {
	got := measureStack(asm.Instructions{
		asm.StoreImm(asm.RFP, -40, 0, asm.Word).WithSymbol("main"),
		asm.Call.Label("large"),
		asm.Call.Label("empty"),
		asm.Return(),

		asm.Mov.Reg(asm.R1, asm.RFP).WithSymbol("large"),
		asm.Add.Imm(asm.R1, -100),
		asm.Mov.Imm(asm.R1, 0),
		asm.Add.Imm(asm.R1, -400), // Not a stack address.
		asm.Return(),

		asm.Call.Label("tail").WithSymbol("empty"),
		asm.Return(),

		asm.LoadMem(asm.R0, asm.RFP, -8, asm.DWord).WithSymbol("tail"),
		asm.FnTailCall.Call(),
		asm.Return(),
	})
	want := stackUse{bytes: 64 + 128, chain: "main (40) > large (100)", frames: 3, underTailCall: 64 + 32}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
