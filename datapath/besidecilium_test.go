package datapath_test

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/neighbours"
)

// Without tcx, Cilium's filter, whose verdict is final, can preempt or remove
// ours. Pods must still reach other clusters.
func TestBesideCilium(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{chained: true, clsact: true}, 1, 2)
	n := m.nodes[0]
	client := n.addChainedPod(300)
	remote := m.nodes[1].addChainedPod(300)
	at := netip.AddrPortFrom(remote.addr(), 7000)
	remote.ns.do(t, func() { serveEcho(t, at) })
	// TC_ACT_OK
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type: ebpf.SchedCLS, License: "MIT", Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer program.Close()
	cilium := func(do func(link netlink.Link) error) {
		t.Helper()
		n.ns.do(t, func() {
			link, err := netlink.LinkByName(client.link.Name)
			must(t, err)
			must(t, do(link))
		})
	}
	attach := func(link netlink.Link) error { return neighbours.Cilium(link, program.FD()) }

	// Cilium attaches first, because the runtime calls its plugin before ours.
	cilium(attach)
	n.ns.do(t, func() { must(t, n.dp.Endpoints().Update(t.Context(), client.row)) })
	client.ns.reach(t, at)
	cilium(attach) // Cilium reloads its program.
	client.ns.reach(t, at)

	cilium(neighbours.CiliumLetsGo)
	cilium(attach)
	end := n.keepFilters()
	testenv.Eventually(t, "Causeway's program is back as the first", func() (first bool) {
		cilium(func(link netlink.Link) error {
			filters, err := netlink.FilterList(link, netlink.HANDLE_MIN_INGRESS)
			first = len(filters) == 2 && strings.HasPrefix(filters[0].(*netlink.BpfFilter).Name, "causeway-")
			return err
		})
		return first
	})
	client.ns.reach(t, at)
	if p := n.dp.Problems(); len(p) != 0 {
		t.Errorf("problems are left: %q", p)
	}

	// No BPF program can precede a non-BPF filter at the highest priority.
	end()
	cilium(neighbours.CiliumLetsGo)
	cilium(func(link netlink.Link) error {
		return netlink.FilterAdd(&netlink.U32{ClassId: 1,
			LinkIndex: link.Attrs().Index, Parent: netlink.HANDLE_MIN_INGRESS, Priority: 1, Protocol: unix.ETH_P_ALL})
	})
	defer n.keepFilters()()
	testenv.Eventually(t, "the neighbour is named", func() bool {
		p := n.dp.Problems().Messages()
		return len(p) == 1 && strings.Contains(p[0],
			"on interface "+client.link.Name+", a filter of kind u32 and priority 1 runs before Causeway's BPF program")
	})
}

// keepFilters runs KeepFilters, as an agent does, until end is called.
func (n *node) keepFilters() (end func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		n.ns.do(n.mesh.t, func() { must(n.mesh.t, n.dp.KeepFilters(ctx)) })
	}()
	return func() { cancel(); <-done }
}
