package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Tests of Causeway on these networks prove something only if the networks
// behave like the real ones.
func TestPodNetworksOfTheTestbed(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	testenv.Tools(t, "curl", "ip", "nft", "iptables")
	parallel(t)
	for _, network := range []testbed.Network{testbed.NetworkAWS, testbed.NetworkAzure, testbed.NetworkAzureOverlay, testbed.NetworkCalico} {
		t.Run(string(network), func(t *testing.T) {
			m := &mesh{T: t, bed: mustUp(t, testbed.Options{Clusters: []string{"east"}, Network: network})}
			vm := mustState(t, m.bed).Clusters[0].VM
			get := func(from string, to netip.Addr, flags ...string) (string, int) {
				url := "http://" + netip.AddrPortFrom(to, 8080).String() + "/"
				return run(t, m.bed, from, append([]string{"curl", "-sS", "-D-", url}, flags...)...)
			}
			wantServer := func(from string, to netip.Addr, name string) {
				t.Helper()
				if out, code := get(from, to, "-m", "20"); code != 0 || !strings.Contains(out, "east/"+name) {
					t.Errorf("%s asked %s, want a response from %s: %s", from, to, name, out)
				}
			}
			// The second pod of a node is on another ENI, or has a borrowed address.
			pods := []*testbed.PodStatus{m.server("east", "node1", "a"), m.server("east", "node1", "b"), m.server("east", "node2", "c"), m.server("east", "node2", "d")}
			for _, from := range pods {
				for _, to := range pods {
					wantServer("east/pod:"+from.Name, to.Address, to.Name)
				}
				wantServer("east/node1", from.Address, from.Name)
				wantServer("east/pod:"+from.Name, vm, "vm")
			}

			// Calico would take an address on a newer interface for the node's IP.
			for line := range strings.Lines(m.command("east/node1", "ip", "-4", "-brief", "address")) {
				if !strings.HasPrefix(line, "eth") && !strings.HasPrefix(line, "vxlan.calico") && strings.Count(line, "/") != strings.Count(line, " 127.") {
					t.Errorf("Causeway gave an interface a global address: %s", line)
				}
			}

			if network == testbed.NetworkAzureOverlay {
				return // it masquerades foreign addresses, and its own stay on their node
			}

			const foreign = "172.29.1.98"
			m.command("east/node1", "ip", "address", "add", foreign, "dev", "lo")
			m.command("east/vm", "ip", "route", "add", foreign, "via", "172.29.1.11")
			if out, code := get("east/node1", vm, "-m", "1", "--interface", foreign); code == 0 {
				t.Errorf("the VPC delivered packets from a foreign address: %s", out)
			}
			if _, err := m.bed.DeletePod(t.Context(), "east", "a", 0); err != nil {
				t.Fatal(err)
			}
			m.pod(testbed.PodSpec{
				Cluster: "east", Node: "node2", Name: "moved", Address: pods[0].Address, ReadyPort: 8080,
				Command: []string{"clustermesh", "testbed", "serve", "--name", "east/moved"},
			})
			wantServer("east/pod:b", pods[0].Address, "moved")
			if network != testbed.NetworkCalico {
				wantServer("east/vm", pods[0].Address, "moved")
			}
		})
	}
}
