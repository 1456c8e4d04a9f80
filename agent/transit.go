package agent

import (
	"cmp"
	"path/filepath"

	"causeway/tunnel/transit"
)

func (c *Config) transitDir() string { return filepath.Join(c.StateDir, "transit") }

// setupTransit loads the node's transit key and its WireGuard endpoints for
// transit peers. It starts no process.
func (a *agent) setupTransit() (err error) {
	t := a.cfg.Transit
	a.transit, err = transit.NewClient(a.cfg.transitDir(), transit.Self{
		Cluster: a.cfg.Cluster.Name, Node: a.cfg.Node.Name, Address: a.cfg.Node.Address,
		Port: t.Port, ClusterPort: cmp.Or(t.ClusterPort, transit.DefaultClusterPort), ForwardPort: cmp.Or(t.ForwardPort, transit.DefaultForwardPort),
		WireGuardPorts: [2]uint16(a.cfg.Encryption.Ports),
	})
	return err
}
