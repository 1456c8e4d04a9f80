package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"causeway/agent/host/hostdns"
	"causeway/clustermesh/table"
	"causeway/internal/wait"
	"causeway/lb/l7"
)

// hostDNSName names the server's companion group, cgroup and state directory.
const hostDNSName = "host-dns"

// hostDNSPart serves Service names to the host and its containers.
type hostDNSPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	tables     *table.Tables
	store      *storePart
	companions *companionsPart
	node       *nodePart
	services   *servicesPart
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
	channels := p.store.channels
	cfg := hostdns.Config{
		Node: p.node.info, Domain: p.cfg.HostDNS.domain(), Manual: p.cfg.HostDNS.Manual,
		Tables: p.tables, View: p.services.balancer.View, Dir: dir, Group: p.companions.hostDNS, Log: p.log,
		Ready: func() bool {
			return wait.IsClosed(channels.OwnUsable()) && (channels.PeersUsable() || time.Since(started) > peerSyncWait)
		},
		Complete: channels.PeersUsable,
	}
	if cfg.Program, err = os.Executable(); err != nil {
		return fmt.Errorf("locate this binary to run the DNS server: %w", err)
	}
	if cfg.Build, err = l7.BuildID(); err != nil {
		return err
	}
	p.services.balancer.EnableSyntheticIPs(hostdns.SyntheticCIDR, filepath.Join(dir, "stand-ins.json"))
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
