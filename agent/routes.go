package agent

import (
	"context"
	"errors"
	"net/netip"

	"causeway/datapath"
	"causeway/identity"
	"causeway/tunnel/host"
	"causeway/tunnel/vxlan"
)

// routesPart manages the node's routes into the mesh, and the service addresses on
// which the node's L7 proxy accepts connections.
type routesPart struct {
	cfg      Config
	self     identity.Node
	underlay underlayLink
	bpf      *datapath.Datapath
	device   vxlan.Device

	kernel *host.Routes
	locals *host.LocalAddresses
	// inheritedPods has the peers' real IPs that the previous agent has routed, until
	// realIPsPart takes them.
	inheritedPods map[netip.Addr]identity.ClusterID
}

func (p *routesPart) Start(context.Context, *runner) (err error) {
	node := p.cfg.Node
	if p.kernel, err = host.NewRoutes(p.device, node.Address, p.underlay.otherAddress); err != nil {
		return err
	}

	// This precedes all pruning, or packets to a deleted pod would leave the mesh.
	if p.inheritedPods, err = p.kernel.InheritPods(p.bpf.Addresses().InheritHold); err != nil {
		return errors.Join(err, p.kernel.Close())
	}

	if p.locals, err = host.NewLocalAddresses(node.Address, p.self.PodSides()); err != nil {
		return errors.Join(err, p.kernel.Close())
	}
	return nil
}

// takeInheritedPods hands the map over, so that it can be freed once it is of no use.
func (p *routesPart) takeInheritedPods() map[netip.Addr]identity.ClusterID {
	pods := p.inheritedPods
	p.inheritedPods = nil
	return pods
}

func (p *routesPart) Close() error { return errors.Join(p.locals.Close(), p.kernel.Close()) }
