package agent

import (
	"errors"
	"fmt"
	"slices"

	"causeway/agent/pods"
	"causeway/tunnel"
)

// enabled reports whether pod traffic that leaves the mesh is masqueraded.
func (m MasqueradeConfig) enabled() bool { return m.Enabled == nil || *m.Enabled }

func (c *Config) checkMasquerade() error {
	m := c.Masquerade
	if c.Cluster.Chained && (m.Enabled != nil && *m.Enabled || len(m.Exclude) > 0) {
		return errors.New("in chained mode the primary CNI plugin masquerades pod traffic: configure it there, and remove this section")
	}
	if !m.enabled() && len(m.Exclude) > 0 {
		return errors.New("exclude has no effect without masquerading: remove either exclude or enabled: false")
	}
	for i, p := range m.Exclude {
		switch {
		case !p.IsValid():
			return errors.New("exclude: empty entry; want CIDRs such as 192.0.2.0/24")
		case p != p.Masked():
			return fmt.Errorf("exclude %s: has host bits, write %s", p, p.Masked())
		case p.Addr().Is4In6():
			return fmt.Errorf("exclude %s: write it as IPv4", p)
		case slices.Contains(m.Exclude[:i], p):
			return fmt.Errorf("exclude %s: is listed twice", p)
		}
	}
	return nil
}

// setupFirewall installs the rules before any pod is connected, so that no
// packet leaves with an unroutable pod address. A failure does not stop the
// agent: the upkeep retries and reports it.
func (a *agent) setupFirewall() (err error) {
	cfg := tunnel.FirewallConfig{VXLANPort: a.cfg.Node.VXLANPort, NoMasquerade: !a.cfg.Masquerade.enabled()}
	if !a.cfg.Cluster.Chained {
		// Never masquerade traffic to the cluster's own CIDRs, even to
		// addresses that are not known yet.
		cfg.PodLinks, cfg.Exclude = pods.LinkPrefix, slices.Concat(a.cfg.Cluster.PodCIDRs, a.cfg.Cluster.ServiceCIDRs,
			a.cfg.Masquerade.Exclude)
	} else {
		self := a.self()
		cfg.Chained = &tunnel.ChainedRules{
			Node: self.Address, Ports: append(slices.Clone(a.cfg.Encryption.Ports), a.cfg.Gossip.Port,
				a.cfg.Gossip.MeshPort), Numbered: self.Numbered(),
			Tunnel: a.device.Name,
		}
	}
	if a.firewall, err = tunnel.NewFirewall(cfg); err != nil {
		return err
	}
	if err := a.firewall.Ensure(); err != nil {
		a.log.Error("failed to update the firewall; pods may not reach addresses outside the mesh", "error", err)
	}
	return nil
}
