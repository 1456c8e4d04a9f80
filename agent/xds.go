package agent

import (
	"context"
	"net"

	"causeway/agent/internal/proxy"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table"
)

// xdsPart serves xDS to Envoy and proxyless gRPC clients.
type xdsPart struct {
	cfg     *Config
	clock   wallclock.Clock
	tables  *table.Tables
	peering *peeringPart `start:"later"`

	listener net.Listener // nil if xDS is disabled
}

func (p *xdsPart) Start(_ context.Context, r *runner) (err error) {
	p.listener, err = proxy.ListenXDS(p.cfg.XDS.Listen)
	if p.listener != nil {
		r.Go(p.serve)
	}
	return err
}

func (p *xdsPart) Close() error {
	if p.listener != nil {
		_ = p.listener.Close() // serve has closed it, unless a part failed to start
	}
	return nil
}

func (p *xdsPart) serve(ctx context.Context) error {
	xds := &proxy.XDS{
		Tables: p.tables, Cluster: p.cfg.Cluster.Name, Authority: p.peering.service.Authority,
		Sign:  p.peering.serverSigner(),
		Hosts: proxy.XDSHosts(p.cfg.Node.Address, p.cfg.XDS.Listen), Now: p.clock.Now,
	}
	return xds.Run(ctx, p.listener)
}
