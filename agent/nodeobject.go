package agent

import (
	"context"
	"net/netip"

	"causeway/agent/internal/services"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/k8s/watch"
	"causeway/tunnel/transit"
)

// nodeObjectPart applies the changes of this node's Node object in Kubernetes: its
// zone, its public address, and whether it may announce load balancer addresses.
type nodeObjectPart struct {
	noClose
	cfg          Config
	transit      *transit.Client
	own          *clustermesh.Own
	balancer     *services.Deriver
	kubernetes   *watch.Source
	setNodeMarks func(watch.OwnNode)
	gossip       *gossip.Gossip
}

func (p *nodeObjectPart) Start(ctx context.Context, _ *runner) error {
	if p.kubernetes == nil {
		return nil
	}

	p.kubernetes.OnNode(func(n watch.OwnNode) {
		p.balancer.SetZone(n.Zone)
		if p.cfg.Node.Zone == "" {
			p.gossip.SetZone(n.Zone)
		}
		if n.There {
			p.setNodeMarks(n)
			p.own.SetLocality(ctx, p.cfg.Node.locality(n.Locality))
		}
		p.transit.Kick()
		if n.There && p.cfg.Node.fromObject { // a cloud may assign or replace the ExternalIP at any time
			p.own.SetPublicAddress(ctx, p.cfg.publicAddress([]netip.Addr{n.ExternalIPv4, n.ExternalIPv6}))
		}
	})
	return nil
}
