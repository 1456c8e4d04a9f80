package agent

import (
	"context"
	"errors"

	"causeway/tunnel"
)

// routesPart manages the node's routes into the mesh, and the service addresses on
// which the node's L7 proxy accepts connections.
type routesPart struct {
	cfg        *Config
	nodeNumber *nodeNumberPart
	datapath   *datapathPart

	kernel *tunnel.Routes
	locals *tunnel.LocalAddresses
}

func (p *routesPart) Start(context.Context, *runner) (err error) {
	node, self := p.cfg.Node, p.nodeNumber.self()
	if p.kernel, err = tunnel.NewRoutes(p.datapath.device, node.Address, node.OtherAddress); err != nil {
		return err
	}
	if p.locals, err = tunnel.NewLocalAddresses(node.Address, self.PodSides()); err != nil {
		return errors.Join(err, p.kernel.Close())
	}
	return nil
}

func (p *routesPart) Close() error { return errors.Join(p.locals.Close(), p.kernel.Close()) }
