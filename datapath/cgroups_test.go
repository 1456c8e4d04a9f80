package datapath_test

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/lb"
)

// foreignBalancer returns a program for a hook that translates the shop's address
// to one backend, as Cilium does for a Service with one local endpoint.
func foreignBalancer(t *testing.T, hook ebpf.AttachType, backend netip.Addr) *ebpf.Program {
	const userIP4, userPort = 4, 24 // offsets in struct bpf_sock_addr
	word := func(b []byte) int32 { return int32(binary.NativeEndian.Uint32(b)) }
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type: ebpf.CGroupSockAddr, AttachType: hook, License: "MIT",
		Instructions: asm.Instructions{
			asm.LoadMem(asm.R2, asm.R1, userIP4, asm.Word),
			asm.JNE.Imm32(asm.R2, word(shop.Addr().AsSlice()), "allow"),
			asm.Mov.Imm32(asm.R2, word(backend.AsSlice())),
			asm.StoreMem(asm.R1, userIP4, asm.R2, asm.Word),
			asm.Mov.Imm32(asm.R2, word([]byte{7080 >> 8, 7080 & 0xff, 0, 0})),
			asm.StoreMem(asm.R1, userPort, asm.R2, asm.Word),
			asm.Mov.Imm(asm.R0, 1).WithSymbol("allow"),
			asm.Return(),
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { program.Close() })
	return program
}

// Cilium attaches its socket load balancer to the root cgroup, where the program
// that was attached first wins.
func TestChildCgroupsRunBeforeTheRoot(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	client := n.addPod(300)
	local := n.addPod(301).serve()
	remote := m.nodes[1].addPod(301).serve()
	n.openShop(lb.AffinityNone, remote)
	root, err := os.Open(n.cgroups)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	pods := filepath.Join(n.cgroups, "kubepods.slice")
	system := filepath.Join(n.cgroups, "system.slice")
	t.Cleanup(func() { os.Remove(pods); os.Remove(system) })
	n.join()
	enter := func(cgroup string) {
		must(t, os.Mkdir(cgroup, 0o755))
		must(t, os.WriteFile(filepath.Join(cgroup, "cgroup.procs"), []byte("0"), 0o644))
	}
	restart := func(children bool) {
		must(t, n.dp.Close())
		n.config.ChildCgroups = children
		n.load()
	}
	answers := func(p *pod) bool { return client.answers(t, 3)[p.addr().String()] == 3 }
	foreign := foreignBalancer(t, ebpf.AttachCGroupInet4Connect, local.addr())
	startCilium := func() link.Link {
		l, err := link.AttachCgroup(link.CgroupOptions{
			Path: n.cgroups, Attach: ebpf.AttachCGroupInet4Connect, Program: foreign,
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		return l
	}
	enter(pods)

	restart(true)
	// Before 1.20, Cilium fails to start if it finds a program that it cannot detach.
	for _, hook := range []ebpf.AttachType{
		ebpf.AttachCGroupInet4Connect, ebpf.AttachCGroupUDP6Recvmsg, ebpf.AttachCgroupInetSockRelease,
	} {
		if found, err := link.QueryPrograms(link.QueryOptions{Target: int(root.Fd()), Attach: hook}); err != nil ||
			len(found.Programs) != 0 {
			t.Errorf("the root cgroup has %v programs: %v, %v", hook, found, err)
		}
	}
	startCilium()
	if !answers(remote) {
		t.Error("Cilium started second, and translated first")
	}
	restart(false)
	if !answers(local) {
		t.Error("Causeway translated first although it attached to the root after Cilium")
	}
	restart(true)
	if !answers(remote) {
		t.Error("Cilium started first, and translated first")
	}
	conn, err := client.ns.dial(t, "tcp", shop)
	if err != nil {
		t.Fatal(err)
	}
	if peer := conn.RemoteAddr().(*net.TCPAddr).AddrPort(); peer != shop {
		t.Errorf("getpeername returned %s, want %s", peer, shop)
	}
	conn.Close()

	defer n.keepFilters()()
	enter(system)
	must(t, os.Remove(pods))
	testenv.Eventually(t, "a new cgroup gets the programs, and a removed one's links go", func() bool {
		connects, _ := filepath.Glob(filepath.Join(n.config.PinDir, "links", "*connect4"))
		return len(connects) == 1 && answers(remote) && len(n.dp.Problems()) == 0
	})
}

func TestChildCgroupsExplainFailures(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	dir := filepath.Join(n.cgroups, "kubepods")
	must(t, os.Mkdir(dir, 0o755))
	t.Cleanup(func() { must(t, os.Remove(dir)) })
	n.join()
	must(t, n.dp.Close())
	n.config.ChildCgroups = true
	n.load()
	if p := n.dp.Problems().Messages(); len(p) != 1 || !strings.Contains(p[0], "pods run directly in the cgroup") {
		t.Errorf("in the root cgroup, the problems are %q", p)
	}

	n.ns.do(t, func() { must(t, datapath.Remove(n.config.PinDir)) })
	root, err := os.Open(n.cgroups)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	must(t, link.RawAttachProgram(link.RawAttachProgramOptions{
		Target: int(root.Fd()), Attach: ebpf.AttachCGroupInet4Connect,
		Program: foreignBalancer(t, ebpf.AttachCGroupInet4Connect, shop.Addr()),
	}))
	n.ns.do(t, func() {
		if _, err := datapath.Load(n.config); err == nil ||
			!strings.Contains(err.Error(), "holds this hook exclusively") {
			t.Errorf("below an exclusive program, Load returned %v", err)
		}
	})
}
