package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"causeway/agent/internal/tunnels"
	"causeway/datapath"
	"causeway/identity"
	"causeway/tunnel/host"
	"causeway/tunnel/transit"
	"causeway/tunnel/underlay"
)

// underlayPart finds the interface between nodes, and derives the pod MTUs from it.
type underlayPart struct {
	noClose
	cfg  Config
	log  *slog.Logger
	self identity.Node

	underlayLink
}

// underlayLink describes the interface between nodes.
type underlayLink struct {
	index int
	// linkMTU is the interface's MTU, which may exceed mtu.Underlay.
	linkMTU int
	mtu     tunnels.MTUs
	// otherAddress is node.otherAddress, if an interface has it.
	otherAddress netip.Addr
}

func (p *underlayPart) Start(_ context.Context, r *runner) (err error) {
	node := p.cfg.Node.Address
	if p.index, p.linkMTU, err = underlay.FindUnderlay(node); err != nil {
		return cmp.Or(datapath.Check(host.ProbeNftables), err) // report an unsupported machine first
	}
	if other := p.cfg.Node.OtherAddress; other.IsValid() {
		if _, _, err := underlay.FindUnderlay(other); err != nil {
			p.log.Warn("ignoring the node's address in the other IP family", "address", other, "error", err)
		} else {
			p.otherAddress = other
		}
	}

	wireMTU, err := datapath.WireMTU(p.index, p.linkMTU)
	if err != nil {
		return err
	}
	// The setting overrides the uplinks, of which the narrowest may carry no traffic between nodes.
	p.mtu.Underlay = min(p.linkMTU, cmp.Or(p.cfg.Node.MTU, wireMTU))
	p.mtu.Plain = underlay.PodMTU(p.mtu.Underlay, node)
	p.mtu.Encrypted = underlay.EncryptedPodMTU(p.mtu.Underlay, node, p.self.TunnelAddress(0))
	p.mtu.Transit = underlay.EncryptedPodMTU(p.mtu.Underlay-transit.Overhead, node, p.self.TunnelAddress(0))
	r.Go(p.watchCarrier)
	return nil
}

// checkMTU rejects a limit that leaves IPv6 pods less than the 1280 bytes that
// IPv6 requires.
func (c *Config) checkMTU() error {
	least := 1280
	if slices.ContainsFunc(c.Cluster.ServiceCIDRs, func(p netip.Prefix) bool { return p.Addr().Is6() }) ||
		slices.ContainsFunc(c.Cluster.PodCIDRs, func(p netip.Prefix) bool { return p.Addr().Is6() }) {
		least = 1440
	}
	if c.Node.MTU != 0 && c.Node.MTU < least {
		return fmt.Errorf("node.mtu %d is too small: want at least %d", c.Node.MTU, least)
	}
	return nil
}

// netlinkRetry is the delay before a failed link watch is retried. A burst of
// changes can overflow the kernel's event queue.
const netlinkRetry = time.Second

// watchCarrier makes the node reachable as soon as its link recovers. It is
// only an optimization: packets flow without it.
func (p *underlayPart) watchCarrier(ctx context.Context) error {
	for {
		err := underlay.WatchCarrier(ctx, p.cfg.Node.Address)
		if err == nil {
			return nil
		}
		p.log.Warn("failed to configure the underlay; recovery from a link failure may take a second longer",
			"error", err)
		select {
		case <-time.After(netlinkRetry):
		case <-ctx.Done():
			return nil
		}
	}
}
