package e2e

import (
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// TestKernelWireGuard covers the WireGuard that most nodes use. Where the kernel
// lacks it, "go tool task test:kernels" runs this test in a virtual machine.
func TestKernelWireGuard(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Bed(t)
	requireKernelWireGuard(t)
	t.Run("demo", func(t *testing.T) {
		program, err := realBinary()
		if err != nil {
			t.Fatal(err)
		}
		dir := "/run/causeway/kernel-demo" // short, for the sockets in it
		out, err := exec.Command(program, "demo", "--dir", dir, "--requests", "20", "--samples", "10").CombinedOutput()
		t.Logf("%s", out)
		if err != nil {
			t.Fatal(err)
		}
	})
	t.Run("direct", func(t *testing.T) { exerciseKernelWireGuard(sameRanges(t, testbed.Options{})) })
	t.Run("failover", func(t *testing.T) {
		m := newMeshOf(t, testbed.Options{})
		m.kill(testbed.Victim{Kind: "node", Cluster: "west", Node: "node2"})
		m.waitPrinted("east/node1", "node west/node2 is ", "status", "--verbose")
		m.eventually("east withdraws the dead node's backend", func() string {
			if backends := m.kernel("east", "node1"); len(backends) != 3 {
				return fmt.Sprint(backends)
			}
			return ""
		})
		for range 20 {
			m.command("east/pod:client", "curl", "-fsS", "--max-time", "10", m.shop)
		}
	})
	t.Run("transit", func(t *testing.T) {
		exerciseKernelWireGuard(behindNAT(t, testbed.Options{
			NATOf: map[string]testbed.NAT{"east": testbed.NATLoadBalancer, "west": testbed.NATDialOut},
		}))
	})
}

func requireKernelWireGuard(t *testing.T) {
	created := make(chan error)
	go func() {
		runtime.LockOSThread() // The thread and its namespace end with the goroutine.
		err := unix.Unshare(unix.CLONE_NEWNET)
		if err == nil {
			err = netlink.LinkAdd(&netlink.Wireguard{Name: "wg"})
		}
		created <- err
	}()
	if err := <-created; errors.Is(err, unix.EOPNOTSUPP) {
		testenv.KernelLacks(t, "WireGuard")
	} else if err != nil {
		t.Fatal(err)
	}
}

// exerciseKernelWireGuard rotates keys under traffic, and then fails a node.
func exerciseKernelWireGuard(m *mesh) {
	// East's old key never has a pause without a keepalive.
	m.configure(identity.NodeName{Cluster: "west", Node: "node1"}, func(c *agent.Config) { c.Encryption.Keepalive = "1s" })
	marker := newMarker()
	seen := m.wiretap(marker)
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.connect("east", "west")
	m.talk(west, east)
	load := m.echo(west, east, marker)
	for _, node := range []string{"east/node1", "west/node1"} {
		before := m.devices(node)
		m.Logf("rotating the key of %s stalled traffic for %s", node, load.across("a rotation", func() { m.rotate(node) }))
		status := m.command(node, "clustermesh", "encryption", "status")
		if after := m.devices(node); len(after) != 1 || after[0] == before[0] || !strings.Contains(status, after[0]+" (kernel") {
			m.Errorf("%s had the devices %v, and has %v:\n%s", node, before, after, status)
		}
	}
	load.stop()
	if s := seen(); s.marked > 0 || s.packets == 0 {
		m.Errorf("the capture has plaintext or nothing: %v", s)
	}

	victim := testbed.Victim{Kind: "node", Cluster: "west", Node: "node1"}
	m.kill(victim)
	m.waitPrinted("east/node1", "unreachable", "status", "--verbose")
	m.start(victim)
	m.talk(east, m.server("west", "node1", "later"))
	m.waitHealthy("east", "west")
}
