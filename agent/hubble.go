package agent

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"causeway/agent/api"
	"causeway/agent/proxy"
	"causeway/agent/server"
	"causeway/clustermesh/peering"
	"causeway/flow/hubble"
	"causeway/identity/pki"
)

const (
	// noHubbleSocket is the value of hubble.socket that disables the socket.
	noHubbleSocket = "none"
	// listenRetry is the pause before a listener that has failed is opened again.
	listenRetry = 5 * time.Second
)

// hubblePart serves Hubble's API on the configured listeners.
type hubblePart struct {
	noClose
	cfg     *Config
	clock   clock
	flows   *flowsPart
	peering *peeringPart
}

func (p *hubblePart) Start(_ context.Context, r *runner) error {
	s := hubble.Server{Flows: p.flows.observer, Name: p.cfg.Cluster.Name + "/" + p.cfg.Node.Name, Version: Version}
	mtls := &pki.ServerTLS{
		Authority: p.peering.service.Authority, Sign: p.peering.serverSigner(), User: "hubble",
		Clients: []string{pki.UserHubble}, Now: p.clock.Now,
		Hosts: append(proxy.XDSHosts(p.cfg.Node.Address, p.cfg.Hubble.Listen),
			peering.HubbleServerName, peering.HubbleRelayNames),
	}
	serveTLS := func(ctx context.Context, l net.Listener) error { return s.ServeTLS(ctx, l, mtls.Config) }
	listenTCP := func(address string) (net.Listener, error) { return net.Listen("tcp", address) }
	for _, l := range []*optionalListener{
		{setting: "hubble.socket", address: p.cfg.hubbleSocket(), listen: server.Listen, serve: s.Serve},
		{setting: "hubble.loopback", address: p.cfg.Hubble.Loopback, listen: listenTCP, serve: s.Serve},
		{setting: "hubble.listen", address: p.cfg.Hubble.Listen, listen: listenTCP, serve: serveTLS},
	} {
		if l.address != "" {
			r.Report(api.ProblemListen, l.problems)
			r.Go(infallible(func(ctx context.Context) { l.run(ctx, listenRetry) }))
		}
	}
	return nil
}

// optionalListener reports a failure as a problem and retries, because a port
// that is in use must not take down the node's network.
type optionalListener struct {
	setting, address string
	listen           func(address string) (net.Listener, error)
	serve            func(context.Context, net.Listener) error
	failure          atomic.Pointer[error]
}

func (h *optionalListener) run(ctx context.Context, retry time.Duration) {
	for {
		l, err := h.listen(h.address)
		if err == nil {
			h.failure.Store(nil)
			err = h.serve(ctx, l)
		}
		if err != nil {
			h.failure.Store(&err)
		}
		select {
		case <-time.After(retry):
		case <-ctx.Done():
			return
		}
	}
}

func (h *optionalListener) problems() []string {
	if err := h.failure.Load(); err != nil {
		return []string{fmt.Sprintf("%s: %v: change the setting, or stop the process that uses the address",
			h.setting, *err)}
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
