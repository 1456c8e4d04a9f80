package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"causeway/agent/host/hostdns"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/companion"
	"causeway/internal/wait"
	"causeway/lb/l7"
)

// hostDNSName names the server's companion group, cgroup and state directory.
const hostDNSName = "host-dns"

// hostDNSPart serves Service names to the host and its containers.
type hostDNSPart struct {
	noClose
	cfg          Config
	log          *slog.Logger
	tables       *table.Tables
	channels     *peers.Channels
	hostDNSGroup *companion.Group
	node         identity.Node
	balancer     *services.Deriver
}

func (p *hostDNSPart) Start(ctx context.Context, r *runner) error {
	dir, err := filepath.Abs(filepath.Join(p.cfg.StateDir, hostDNSName))
	if err != nil {
		return err
	}
	if !p.cfg.HostDNS.Enabled {
		if err := removeHostDNS(ctx, dir); err != nil {
			p.log.Warn("failed to disable Service names", "error", err)
		}
		return nil
	}
	started := time.Now()
	cfg := hostdns.Config{
		Node: p.node, Domain: p.cfg.HostDNS.domain(), Manual: p.cfg.HostDNS.Manual,
		Tables: p.tables, View: p.balancer.View, Dir: dir, Group: p.hostDNSGroup, Log: p.log,
		Ready: func() bool {
			return wait.IsClosed(p.channels.OwnUsable()) && (p.channels.PeersUsable() || time.Since(started) > peerSyncWait)
		},
		Complete: p.channels.PeersUsable,
	}
	if cfg.Program, err = os.Executable(); err != nil {
		return fmt.Errorf("locate this binary to run the DNS server: %w", err)
	}
	if cfg.Build, err = l7.BuildID(); err != nil {
		return err
	}
	p.balancer.EnableSyntheticIPs(hostdns.SyntheticCIDR, filepath.Join(dir, "stand-ins.json"))
	manager := hostdns.New(cfg)
	r.Go(infallible(manager.Run))
	r.problems.Register(manager.Problems)
	r.bundleLog("host-dns.log", hostdns.LogFile(dir))
	return nil
}

// removeHostDNS undoes the part's changes, if it has ever been enabled.
func removeHostDNS(ctx context.Context, dir string) error {
	if _, err := os.Stat(dir); err != nil {
		return nil
	}
	if err := hostdns.Remove(ctx, dir); err != nil {
		return fmt.Errorf("restore the host's DNS: %w", err)
	}
	return os.RemoveAll(dir)
}
