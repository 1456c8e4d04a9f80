package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Pods reach each other after nodes were added, rebooted and removed.
func TestNodesComeAndGo(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	testenv.Tools(t, "curl", "ip", "nft", "haproxy")
	parallel(t)
	for name, o := range map[string]testbed.Options{
		"one-to-one":    {NAT: testbed.NATOneToOne, NodeCredentials: true},
		"load-balancer": {NAT: testbed.NATLoadBalancer},
		"azure-overlay": {Network: testbed.NetworkAzureOverlay},
		"calico":        {Network: testbed.NetworkCalico},
	} {
		t.Run(name, func(t *testing.T) {
			o.Clusters = []string{"east"}
			m := &mesh{T: t, bed: mustUp(t, o)}
			nodes := m.bed.Nodes()
			ctx := t.Context()
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			wantConnected := func(count int) {
				t.Helper()
				pods, err := m.bed.Pods()
				if err != nil || len(pods) != count {
					t.Fatalf("pods %+v, %v; want %d", pods, err, count)
				}
				for _, from := range pods {
					for _, to := range pods {
						url := fmt.Sprint("http://", netip.AddrPortFrom(to.Address, backendPort))
						var out string
						if !testenv.Poll(time.Minute, func() bool {
							out, _ = run(t, m.bed, "east/pod:"+from.Name, "curl", "-sS", "-m", "2", "-D-", url)
							return strings.Contains(out, "east/"+to.Name)
						}) {
							t.Fatalf("%s does not reach %s: %s", from.Name, to.Name, out)
						}
					}
				}
			}
			m.server("east", "node1", "a")
			m.server("east", "node2", "b")
			m.server("east", "node2", "c") // With Calico, its address is from node1's block.

			// A fault that names a node ends with it.
			check(m.bed.Partition(ctx, testbed.Partition{A: "east/node1", B: "east/node2", Loss: 100}))
			if name, err := nodes.Replace(ctx, "east", "node1", testbed.NodeOptions{}); name != "node3" || err != nil {
				t.Fatalf("the new node is %q: %v", name, err)
			}
			if _, err := os.Stat(m.bed.Internals().Path("east", "node1")); err == nil {
				t.Error("the removed node still has its files")
			}
			m.server("east", "node3", "d")
			wantConnected(3)

			m.command("east/node3", "ip", "link", "add", "leftover", "type", "bridge")
			check(os.Mkdir(m.bed.PinDir("east", "node3")+"/leftover", 0o700))
			check(nodes.Reboot(ctx, "east", "node3"))
			left := m.command("east/node3", "ip", "link") + m.command("east/node3", "ls", m.bed.PinDir("east", "node3"))
			if strings.Contains(left, "leftover") {
				t.Errorf("kernel state survived the reboot:\n%s", left)
			}
			wantConnected(3)

			check(nodes.Remove(ctx, "east", "node2"))
			check(m.bed.Kill(ctx, testbed.Victim{Kind: "node", Cluster: "east", Node: "node3"}))
			check(nodes.Remove(ctx, "east", "node3"))
			if name, err := nodes.Add(ctx, "east", testbed.NodeOptions{}); name != "node4" || err != nil {
				t.Fatalf("the first node of an empty cluster is %q: %v", name, err)
			}
			if err := nodes.Remove(ctx, "east", "node3"); err == nil || !strings.Contains(err.Error(), "it has node4") {
				t.Errorf("removing a node twice: %v", err)
			}
		})
	}
}
