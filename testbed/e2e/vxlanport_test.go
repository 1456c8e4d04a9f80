package e2e

import (
	"context"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
)

// configureUnhealthy restarts the agent of a cluster's first node with a changed
// configuration, and waits only until it responds.
func (m *mesh) configureUnhealthy(cluster string, change func(*agent.Config)) {
	m.Helper()
	victim := m.stopAndConfigure(identity.NodeName{Cluster: cluster, Node: "node1"}, change)
	var starting sync.WaitGroup
	defer starting.Wait()
	ctx, cancel := context.WithCancel(m.Context())
	defer cancel()
	starting.Go(func() { _ = m.bed.Start(ctx, victim) }) // waits for health until canceled
	m.waitPrinted(cluster+"/node1", "causeway0", "status", "--verbose")
}

// Clusters connect with different VXLAN ports, and a node's port can change. IPv6
// is the case in which the tunnel's packets have a UDP checksum.
func TestVXLANPortsMayDiffer(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "curl")
	for name, o := range map[string]testbed.Options{
		"encrypted":  {},
		"plain IPv6": {Encryption: identity.EncryptOff, Underlay: testbed.UnderlayIPv6},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o.Nodes = 1
			o.Unconnected = true
			m := &mesh{T: t, bed: mustUp(t, o)}
			east := m.server("east", "node1", "a")
			west := m.server("west", "node1", "a")
			setPort := func(cluster string, port uint16) {
				m.configure(identity.NodeName{Cluster: cluster, Node: "node1"}, func(c *agent.Config) { c.Node.VXLANPort = port })
			}
			setPort("west", 4799)
			m.connect("east", "west")
			m.allTalk(east, west)

			setPort("east", 65000)
			m.allTalk(east, west)
			// A large request is segmented after its port was rewritten.
			m.command("east/pod:a", "sh", "-c", "head -c 2000000 /dev/zero | curl -fsS -m 30 -o /dev/null --data-binary @- http://"+west.Address.String()+":8080/")
		})
	}
}

// The agent starts before Calico on a new node, and again after a reboot.
func TestVXLANPortIsLeftToThePrimaryPlugin(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "ip", "bash", "timeout")
	t.Parallel()
	const node = "east/node1"
	m := apart(t, 1, "east")
	// Chained mode needs a kubeconfig, but the agent runs without the API server.
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	bedtest.WriteFile(t, kubeconfig, `
current-context: east
contexts: [{name: east, context: {cluster: east}}]
clusters: [{name: east, cluster: {server: "https://127.0.0.1:6443"}}]
`)
	m.configureUnhealthy("east", func(c *agent.Config) {
		c.Kubernetes.Kubeconfig = kubeconfig
		c.NodeCredentials = agent.NodeCredentialsConfig{} // It has the defaults for Linux hosts.
		c.Cluster.Chained = true
		c.Encryption.Mode = identity.EncryptInterCluster
	})
	succeeds := func(command string) {
		t.Helper()
		m.eventually(command, func() string {
			if out, code := run(t, m.bed, node, "bash", "-c", command); code != 0 {
				return "failed: " + out
			}
			return ""
		})
	}
	const addDevice = "ip link add vxlan.calico type vxlan id 4096 dstport 4789"
	succeeds(addDevice)
	succeeds("ip link set vxlan.calico up")
	file := m.bed.Internals().AgentConfig("east", "node1")
	cfg, err := agent.LoadConfig(file)
	if err != nil {
		t.Fatal(err)
	}
	succeeds("cd " + cfg.BPFFS + "/links && test ! -e underlay-egress -a ! -e underlay-ingress")

	succeeds("ip link delete vxlan.calico")
	m.eventually("the agent rejects the port", func() string {
		out, code := run(t, m.bed, node, "timeout", "60", "clustermesh", "agent", "--config", file)
		if code == 0 || !strings.Contains(out, "vxlan.calico: set node.vxlanPort") {
			return "output: " + out
		}
		return ""
	})
	succeeds(addDevice + " && ip link set vxlan.calico up")
}
