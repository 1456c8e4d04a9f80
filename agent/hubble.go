package agent

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strings"

	"causeway/agent/internal/listener"
	"causeway/agent/internal/proxy"
	"causeway/agent/internal/server"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/peering"
	"causeway/identity/pki"
	"causeway/internal/version"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/hubble"
)

// noHubbleSocket is the value of hubble.socket that disables the socket.
const noHubbleSocket = "none"

// hubblePart serves Hubble's API on the configured listeners.
type hubblePart struct {
	noClose
	cfg          Config
	clock        wallclock.Clock
	observer     flow.Observer
	peering      *peering.Service
	serverSigner pki.Signer
}

func (p *hubblePart) Start(_ context.Context, r *runner) error {
	s := hubble.Server{
		Flows: p.observer, Name: p.cfg.Cluster.Name + "/" + p.cfg.Node.Name, Version: version.Current(),
	}
	mtls := &pki.ServerTLS{
		Authority: p.peering.Authority, Sign: p.serverSigner, User: "hubble",
		Clients: []string{pki.UserHubble}, Now: p.clock.Now,
		Hosts: append(proxy.XDSHosts(p.cfg.Node.Address, p.cfg.Hubble.Listen),
			peering.HubbleServerName, peering.HubbleRelayNames),
	}
	serveTLS := func(ctx context.Context, l net.Listener) error { return s.ServeTLS(ctx, l, mtls.Config) }
	listenTCP := func(address string) (net.Listener, error) { return net.Listen("tcp", address) }
	for _, l := range []*listener.Optional{
		{Setting: "hubble.socket", Address: p.cfg.hubbleSocket(), Listen: server.Listen, Serve: s.Serve},
		{Setting: "hubble.loopback", Address: p.cfg.Hubble.Loopback, Listen: listenTCP, Serve: s.Serve},
		{Setting: "hubble.listen", Address: p.cfg.Hubble.Listen, Listen: listenTCP, Serve: serveTLS},
	} {
		if l.Address != "" {
			r.problems.Register(l.Problems)
			r.Go(infallible(l.Run))
		}
	}
	return nil
}

func (c *Config) checkHubble() error {
	h := c.Hubble
	if h.Socket != "" && h.Socket != noHubbleSocket &&
		(!filepath.IsAbs(h.Socket) || filepath.Clean(h.Socket) == filepath.Clean(c.Socket)) {
		return fmt.Errorf("hubble.socket %q: want an absolute path other than that of the local API, or %s",
			h.Socket, noHubbleSocket)
	}
	if _, err := netip.ParseAddrPort(h.Listen); h.Listen != "" && err != nil {
		return fmt.Errorf("hubble.listen %q: want an address and port such as 0.0.0.0:7959", h.Listen)
	}
	if err := hubble.CheckLoopback(h.Loopback); h.Loopback != "" && err != nil {
		return fmt.Errorf("hubble.loopback %w; use hubble.listen for other addresses", err)
	}
	return nil
}

// hubbleSocket returns the socket's path, or "" if it is disabled.
func (c *Config) hubbleSocket() string {
	switch dir, name := filepath.Split(c.Socket); {
	case c.Hubble.Socket == noHubbleSocket:
		return ""
	case c.Hubble.Socket != "":
		return c.Hubble.Socket
	case name == filepath.Base(api.DefaultSocket):
		return dir + "hubble.sock"
	}
	// Several agents may share the directory.
	return strings.TrimSuffix(c.Socket, ".sock") + "-hubble.sock"
}
