package agent

import (
	"context"
	"net"

	"causeway/agent/internal/proxy"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/table"
	"causeway/identity/pki"
)

// xdsListenerPart opens the xDS port, so that a conflict stops the agent before it
// changes the node.
type xdsListenerPart struct {
	cfg Config

	listener net.Listener // nil if xDS is disabled
}

func (p *xdsListenerPart) Start(context.Context, *runner) (err error) {
	p.listener, err = proxy.ListenXDS(p.cfg.XDS.Listen)
	return err
}

func (p *xdsListenerPart) Close() error {
	if p.listener != nil {
		_ = p.listener.Close() // the server has closed it, unless a part failed to start
	}
	return nil
}

// xdsPart serves xDS to Envoy and proxyless gRPC clients.
type xdsPart struct {
	noClose
	cfg          Config
	clock        wallclock.Clock
	tables       *table.Tables
	xdsListener  net.Listener
	peering      *peering.Service
	serverSigner pki.Signer
}

func (p *xdsPart) Start(_ context.Context, r *runner) error {
	if p.xdsListener != nil {
		r.Go(p.serve)
	}
	return nil
}

func (p *xdsPart) serve(ctx context.Context) error {
	xds := &proxy.XDS{
		Tables: p.tables, Cluster: p.cfg.Cluster.Name, Authority: p.peering.Authority,
		Sign:  p.serverSigner,
		Hosts: proxy.XDSHosts(p.cfg.Node.Address, p.cfg.XDS.Listen), Now: p.clock.Now,
	}
	return xds.Run(ctx, p.xdsListener)
}
