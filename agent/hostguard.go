package agent

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"causeway/agent/host/hostdns"
	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/tunnel/host"
	"causeway/tunnel/underlay"
)

// forwardingSuffix makes the name of the guard's file from that of the agent's socket.
const forwardingSuffix = ".forwarding"

// hostGuardPart keeps a joined host as closed to other machines as it was.
type hostGuardPart struct {
	cfg      Config
	self     identity.Node
	underlay underlayLink

	// guard is nil unless the host has joined.
	guard *host.HostGuard
}

// Start fails without the rules, because the datapath would then open the host.
func (p *hostGuardPart) Start(context.Context, *runner) (err error) {
	if !p.cfg.Joined {
		return nil
	}

	p.guard, err = host.NewHostGuard(host.HostGuardConfig{
		Underlay: p.underlay.index, IPv6: p.self.HasIPv6(), File: p.cfg.Socket + forwardingSuffix,
		Internal: slices.Concat(p.cfg.Node.PodCIDRs, hostdns.InternalCIDRs()), Routed: p.cfg.routedToPods(),
	})
	if err != nil {
		return err
	}
	if err := p.guard.Ensure(); err != nil {
		return errors.Join(err, p.Close())
	}
	return nil
}

// enforceIn has the datapath's programs enforce the guard from now on.
func (p *hostGuardPart) enforceIn(bpf *datapath.Datapath) error {
	p.guard.Enforce = func(links []host.GuardedLink) error {
		cfg := p.guard.Config()
		rules := datapath.HostGuard{Internal: cfg.Internal, Routed: cfg.Routed}
		for _, link := range links {
			rules.Links = append(rules.Links, datapath.GuardedLink(link))
		}
		return bpf.GuardHost(rules)
	}
	return p.guard.Ensure()
}

func (p *hostGuardPart) Close() error {
	if p.guard == nil {
		return nil
	}
	return p.guard.Close()
}

// routedToPods returns the networks that the configuration expects to route pod IPs.
func (c *Config) routedToPods() []netip.Prefix {
	if !c.Masquerade.enabled() {
		return []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
	}
	if c.Routing == api.RoutingHybrid {
		return slices.Concat(c.Masquerade.Exclude, c.Cluster.PodCIDRs)
	}
	return c.Masquerade.Exclude
}

// attachedNetworks returns the networks that a joined host must keep.
func (c *Config) attachedNetworks() ([]netip.Prefix, error) {
	if !c.Joined {
		return nil, nil
	}
	return underlay.AttachedNetworks()
}
