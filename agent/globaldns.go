package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"causeway/agent/internal/dnsfeed"
	"causeway/agent/internal/peers"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/internal/companion"
	"causeway/internal/validate"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb/globaldns"
	"causeway/lb/l7"
	"causeway/observe/api"
)

// globalDNSPart publishes the cluster's host names, and supervises and feeds the
// node's DNS server.
type globalDNSPart struct {
	noClose
	cfg              Config
	log              *slog.Logger
	tables           *table.Tables
	store            kvstore.Store
	channels         *peers.Channels
	dnsGroup         *companion.Group
	kubernetesSynced <-chan struct{}
	gossip           *gossip.Gossip

	// feed is nil while global DNS is disabled.
	feed *dnsfeed.Feed
}

func (c *Config) dnsDir() string { return filepath.Join(c.StateDir, "dns") }

func (p *globalDNSPart) Start(_ context.Context, r *runner) error {
	r.api.AddRoute("GET "+api.PathGlobalDNS, func(w http.ResponseWriter, _ *http.Request) {
		api.Answer(w, p.describe(), nil)
	})

	dir, err := filepath.Abs(p.cfg.dnsDir())
	if err != nil {
		return err
	}
	g := p.cfg.GlobalDNS
	started := time.Now()
	cfg := dnsfeed.Config{
		Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name, Tables: p.tables, Store: p.store, Dir: dir,
		Zones: g.Zones, NameServerPeers: g.NameServerPeers, Listen: p.cfg.dnsListen(), Group: p.dnsGroup,
		Synced:      p.channels.OwnUsable(),
		PeersSynced: p.channels.PeersUsable,
		BackendsKnown: func() bool {
			return wait.IsClosed(p.channels.OwnSynced()) && wait.IsClosed(p.kubernetesSynced) &&
				(p.channels.PeersUsable() || time.Since(started) > peerSyncWait)
		},
		BusyPorts: p.busyPorts, Log: p.log.With("from", "global-dns"),
	}
	if len(g.Zones) == 0 {
		r.Go(infallible(func(ctx context.Context) { dnsfeed.Retire(ctx, cfg) }))
		return nil
	}
	if cfg.Program, err = os.Executable(); err != nil {
		return fmt.Errorf("locate this binary to run the DNS server: %w", err)
	}
	if cfg.Build, err = l7.BuildID(); err != nil {
		return err
	}
	ttl, _ := time.ParseDuration(g.TTL) // Check has parsed it.
	cfg.Settings = globaldns.Settings{
		TTL: uint32(ttl / time.Second), Probe: g.Probe, ACMEDomain: g.ACMEDomain, RateLimit: g.RateLimit,
	}
	cfg.Addresses, cfg.OnNodes = p.serverAddresses()
	if p.feed, err = dnsfeed.New(cfg); err != nil {
		return err
	}
	publisher := dnsfeed.NewPublisher(cfg)
	r.Go(p.feed.Run, infallible(p.feed.Supervise), infallible(publisher.Run))
	r.problems.Register(p.feed.Problems, publisher.Problems)
	r.metrics.MustRegister(p.feed)
	r.bundleLog("dns-server.log", dnsfeed.LogFile(dir))
	return nil
}

func (p *globalDNSPart) busyPorts() map[string][]uint16 {
	busy := map[string][]uint16{}
	for node, r := range p.gossip.Readinesses() {
		if r != nil && len(r.BusyPorts) > 0 {
			busy[node] = r.BusyPorts
		}
	}
	return busy
}

// serverAddresses returns the configured addresses of the cluster's name server,
// or else whether resolvers can reach it at the nodes' addresses.
func (p *globalDNSPart) serverAddresses() (addresses []netip.Addr, onNodes bool) {
	if g := p.cfg.GlobalDNS; len(g.Addresses) > 0 {
		return g.Addresses, false
	}
	listen := p.cfg.dnsListen()
	at, err := netip.ParseAddrPort(listen)
	if err != nil { // It has no IP, or is empty.
		return nil, listen == ":53"
	}
	if ip := at.Addr(); at.Port() == 53 && ip != p.cfg.Node.Address && validate.Address(ip) == nil {
		return []netip.Addr{ip}, false
	}
	return nil, at.Port() == 53 && !at.Addr().IsLoopback()
}

func (p *globalDNSPart) describe() api.GlobalDNS {
	if p.feed == nil {
		return api.GlobalDNS{Zones: []api.DNSZone{}, Names: []api.DNSName{}}
	}
	return p.feed.Names()
}
