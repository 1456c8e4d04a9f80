package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"

	"causeway/agent/internal/nodenet"
	"causeway/agent/internal/pods"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/sections"
	"causeway/agent/internal/services"
	"causeway/identity"
	"causeway/tunnel/host"
	"causeway/tunnel/vxlan"
)

// firewallPart manages the nftables rules for pods.
type firewallPart struct {
	cfg    Config
	log    *slog.Logger
	cilium ciliumSetup
	self   identity.Node
	device vxlan.Device

	rules *host.Firewall
}

// Start installs the rules before any pod is connected, so that no packet leaves
// with an unroutable pod address. A failure does not stop the agent: the upkeep
// retries and reports it.
func (p *firewallPart) Start(_ context.Context, r *runner) (err error) {
	cfg := host.FirewallConfig{VXLANPort: p.cfg.Node.VXLANPort, NoMasquerade: !p.cfg.Masquerade.enabled()}
	if !p.cfg.Cluster.Chained {
		cfg.PodLinks, cfg.PodCIDRs, cfg.Exclude = pods.LinkPrefix, p.cfg.Node.PodCIDRs, p.cfg.unmasqueraded()
	} else {
		cfg.Chained = &host.ChainedRules{
			Node: p.self.Address, Ports: append(slices.Clone(p.cilium.wireGuardPorts), p.cfg.Gossip.Port,
				p.cfg.Gossip.MeshPort), Numbered: p.self.Numbered(),
			Tunnel: p.device.Name, PodSides: p.self.PodSides(), Shadows: shadowCIDRs(p.cfg.Cluster.ServiceCIDRs),
		}
		if cfg.Chained.ENIMark, err = host.PrimaryENIMark(p.self.Address); err != nil {
			return err
		}
	}
	cfg.PeerClients = &host.PeerClientRules{Node: p.cfg.Node.Address, Tunnel: p.device.Name}
	if p.rules, err = host.NewFirewall(cfg); err != nil {
		return err
	}
	if err := p.rules.Ensure(); err != nil {
		p.log.Error("failed to update the firewall; pods may not reach addresses outside the mesh", "error", err)
	}

	r.api.AddToBundle(p.describeNetwork)
	r.problems.RegisterAt(problems.Network, p.rules.Problems)
	return nil
}

func (p *firewallPart) Close() error { return p.rules.Close() }

func (p *firewallPart) describeNetwork(ctx context.Context, b *sections.Bundle) {
	add := func(name string, data []byte, err error) { b.Add("network/"+name, data, err) }
	nodenet.Describer{CNIConfDir: p.cfg.CNIConfDir}.Describe(ctx, add)
}

// shadowCIDRs leaves out one that has the cluster's own Services, which kube-proxy must translate.
func shadowCIDRs(serviceCIDRs []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(services.ShadowCIDRs(), func(shadow netip.Prefix) bool {
		return slices.ContainsFunc(serviceCIDRs, shadow.Overlaps)
	})
}

// enabled reports whether pod traffic that leaves the mesh is masqueraded.
func (m MasqueradeConfig) enabled() bool { return m.Enabled == nil || *m.Enabled }

// unmasqueraded returns the destinations that see pod addresses. They include
// the cluster's own CIDRs, for addresses that are not known yet.
func (c *Config) unmasqueraded() []netip.Prefix {
	return slices.Concat(c.Cluster.PodCIDRs, c.Cluster.ServiceCIDRs, c.Masquerade.Exclude)
}

func (c *Config) checkMasquerade() error {
	m := c.Masquerade
	if c.Cluster.Chained && ((m.Enabled != nil && *m.Enabled) || len(m.Exclude) > 0 || m.BPF) {
		return errors.New("in chained mode the primary CNI plugin masquerades pod traffic: configure it there, " +
			"and remove this section")
	}
	if !m.enabled() && len(m.Exclude) > 0 {
		return errors.New("exclude has no effect without masquerading: remove either exclude or enabled: false")
	}
	if !m.enabled() && m.BPF {
		return errors.New("bpf has no effect without masquerading: remove either bpf or enabled: false")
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
