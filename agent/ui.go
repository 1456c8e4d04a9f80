package agent

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"

	"causeway/agent/internal/listener"
	"causeway/agent/internal/server"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/peering"
	"causeway/identity/pki"
	"causeway/internal/connlimit"
)

// maxUIConnections leaves room for the 256 flow queries that a node admits.
const maxUIConnections = 512

// uiPart serves the read-only routes of the local API to the shared UI, over mTLS.
type uiPart struct {
	noClose
	cfg          Config
	clock        wallclock.Clock
	server       *server.Server
	peering      *peering.Service
	serverSigner pki.Signer
}

func (p *uiPart) Start(_ context.Context, r *runner) error {
	if p.cfg.UI.Listen == "" {
		return nil
	}
	mtls := &pki.ServerTLS{
		Authority: p.peering.Authority, Sign: p.serverSigner, User: "ui-server",
		Clients: []string{pki.UserUI}, Now: p.clock.Now, Hosts: []string{peering.HubbleServerName},
	}
	config := &tls.Config{
		MinVersion:         tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) { return mtls.Config(hello.Context()) },
	}
	l := &listener.Optional{
		Setting: "ui.listen", Address: p.cfg.UI.Listen,
		Listen: func(address string) (net.Listener, error) { return net.Listen("tcp", address) },
		Serve: func(ctx context.Context, l net.Listener) error {
			return p.server.ServeUI(ctx, tls.NewListener(connlimit.Listener(l, maxUIConnections), config))
		},
	}
	r.problems.Register(l.Problems)
	r.Go(infallible(l.Run))
	return nil
}

func (c *Config) checkUI() error {
	if _, err := netip.ParseAddrPort(c.UI.Listen); c.UI.Listen != "" && err != nil {
		return fmt.Errorf("ui.listen %q: want an address and port such as 0.0.0.0:7969", c.UI.Listen)
	}
	return nil
}
