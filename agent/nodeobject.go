package agent

import (
	"context"
	"net/netip"

	"causeway/k8s/watch"
)

// nodeObjectPart applies the changes of this node's Node object in Kubernetes: its
// zone, its public address, and whether it may announce load balancer addresses.
type nodeObjectPart struct {
	noClose
	cfg         Config
	transit     *transitPart
	node        *nodePart
	services    *servicesPart
	kubernetes  *kubernetesPart
	gatewayPath *gatewayPathPart
	gossip      *gossipPart
}

func (p *nodeObjectPart) Start(ctx context.Context, _ *runner) error {
	if p.kubernetes.source == nil {
		return nil
	}

	p.kubernetes.source.OnNode(func(n watch.OwnNode) {
		p.services.balancer.SetZone(n.Zone)
		if p.cfg.Node.Zone == "" {
			p.gossip.member.SetZone(n.Zone)
		}
		if n.There {
			p.gatewayPath.setNode(n)
			p.node.own.SetLocality(ctx, p.cfg.Node.locality(n.Locality))
		}
		p.transit.client.Kick()
		if n.There && p.cfg.Node.fromObject { // a cloud may assign or replace the ExternalIP at any time
			p.node.own.SetPublicAddress(ctx, p.cfg.publicAddress([]netip.Addr{n.ExternalIPv4, n.ExternalIPv6}))
		}
	})
	return nil
}
