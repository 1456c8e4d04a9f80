package e2e

import (
	"fmt"
	"testing"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// wideService has so many ports that a mesh's four servers are 40 backends.
func wideService(name string) string {
	manifest := "apiVersion: v1\nkind: Service\nmetadata:\n  name: " + name + "\n  annotations: {service.cilium.io/global: \"true\"}\nspec:\n  selector: {app: shop}\n  ports:\n"
	for i := range 10 {
		manifest += fmt.Sprintf("  - {name: p%d, port: %d, targetPort: 8080}\n", i, 80+i)
	}
	return manifest
}

// overfill makes east/node1's backends map too small, and returns the IP of the
// Service that does not fit.
func (m *mesh) overfill() (ip string) {
	m.Helper()
	m.configure(identity.NodeName{Cluster: "east", Node: "node1"}, func(c *agent.Config) { c.Maps.Backends = 64 })
	m.declare(wideService("first"), "west", "east")
	return m.declare(wideService("second"), "west", "east")[0]
}

func (m *mesh) deleteWide(name string) {
	m.Helper()
	for _, cluster := range []string{"east", "west"} {
		m.command(cluster+"/node1", "clustermesh", "service", "delete", "default/"+name)
	}
}

// TestFullMap: a full map is reported and breaks nothing that works. The node
// recovers when entries are removed, and when the map grows in a restart.
func TestFullMap(t *testing.T) {
	testenv.Merge(t, testenv.Datapath)
	t.Parallel()
	m := newMeshOf(t, testbed.Options{})
	client := &testbed.PodStatus{}
	servers := []string{"east/shop-node1", "east/shop-node2", "west/shop-node1", "west/shop-node2"}
	client.Cluster = "east"
	client.Name = "client"
	const problem = "the BPF map backends is full at 64 entries"
	recovered := func(ip string) {
		m.Helper()
		m.waitHealthy("east")
		m.waitServers(client, ip, false, servers...)
	}
	m.wantAll(m.during("east", 50, func() {
		second := m.overfill()
		m.waitPrinted("east/node1", problem, "status", "--verbose")
		m.waitPrinted("east/node1", `"map-full"`, "status", "-o", "json")
		m.deleteWide("first")
		recovered(second)

		third := m.declare(wideService("third"), "west", "east")[0]
		m.waitPrinted("east/node1", problem, "status", "--verbose")
		m.configure(identity.NodeName{Cluster: "east", Node: "node1"}, func(c *agent.Config) { c.Maps.Backends = 1_000_000 })
		recovered(third)
	}), nil, "east", "west")
}
