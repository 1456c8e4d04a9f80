package agent

import (
	"fmt"
	"path/filepath"
	"slices"

	"causeway/identity"
	"causeway/tunnel/transit"
)

func (c *Config) transitDir() string { return filepath.Join(c.StateDir, "transit") }

func (c *Config) setTransitDefaults() {
	t := &c.Transit
	if t.Expose || len(c.Peering.TransitEndpoints) > 0 {
		setDefault(&t.Port, transit.DefaultPort)
	}
	setDefault(&t.ClusterPort, transit.DefaultClusterPort)
	setDefault(&t.ForwardPort, transit.DefaultForwardPort)
	if c.Encryption.Cgroup != "" {
		setDefault(&t.Cgroup, filepath.Join(filepath.Dir(c.Encryption.Cgroup), "transit"))
	}
}

// checkTransit rejects ports that the agent would bind twice.
func (c *Config) checkTransit() error {
	used := map[uint16]string{
		c.Node.VXLANPort: "node.vxlanPort", c.Gossip.Port: "gossip.port", c.Gossip.MeshPort: "gossip.meshPort",
		c.Peering.Port: "peering.port",
	}
	for _, port := range c.Encryption.Ports {
		used[port] = "encryption.ports"
	}
	names := []string{"port", "clusterPort", "forwardPort"}
	for i, port := range []uint16{c.Transit.Port, c.Transit.ClusterPort, c.Transit.ForwardPort} {
		if other, taken := used[port]; taken && port != 0 {
			return fmt.Errorf("%s and %s are both %d; they must differ", names[i], other, port)
		}
		used[port] = "transit." + names[i]
	}
	return nil
}

// setupTransit loads the node's transit key and its WireGuard endpoints for
// transit peers. It starts no process.
func (a *agent) setupTransit() (err error) {
	t := a.cfg.Transit
	a.transit, err = transit.NewClient(a.cfg.transitDir(), transit.Self{
		Cluster: a.cfg.Cluster.Name, Node: a.cfg.Node.Name, Address: a.cfg.Node.Address,
		Port: t.Port, ClusterPort: t.ClusterPort, ForwardPort: t.ForwardPort,
		WireGuardPorts: [2]uint16(a.cfg.Encryption.Ports),
	})
	return err
}

// transitEntry returns the transit settings that the node publishes at startup.
func (a *agent) transitEntry() identity.NodeTransit {
	entry := identity.NodeTransit{Key: a.transit.PublicKey(), Port: a.cfg.Transit.ClusterPort}
	switch selected, before := a.cfg.Transit.Node, a.transit.Config(); {
	case selected != nil && *selected:
		entry.Preferred = true
	case selected != nil:
		entry.Port = 0
	case before != nil && a.cfg.Kubernetes.Enabled():
		// Keep the previous role until the Node's label is read, so that a
		// restart moves no links.
		entry.Preferred = slices.ContainsFunc(before.Relays, func(m transit.Member) bool {
			return m.Name == a.cfg.Node.Name && m.Preferred
		})
	}
	return entry
}
