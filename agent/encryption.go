package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/tunnelapi"
	"causeway/agent/internal/tunnels"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/tunnel/transit"
	"causeway/tunnel/wireguard"
)

// encryptionPart manages WireGuard, and derives the tunnel to each node.
type encryptionPart struct {
	cfg       Config
	log       *slog.Logger
	tables    *table.Tables
	channels  *peers.Channels
	self      identity.Node
	transit   *transit.Client
	underlay  underlayLink
	wireGuard *wireGuardPart
	bpf       *datapath.Datapath

	// publishKeys puts the WireGuard keys into this node's entry, which is first
	// built from them.
	publishKeys callback[func(context.Context, []identity.TunnelKey)]

	enc     *tunnels.Encryption
	tunnels *tunnels.Deriver
	// ports tracks the UDP ports that tunnels to other nodes use.
	ports *tunnels.Ports
	// proofs knows which IPs belong to peers' nodes. peeringPart runs it, because it
	// asks their agents.
	proofs *tunnels.Proofs
}

// Start opens WireGuard before any etcd is read, so that sessions exist before
// their nodes are known. If this node does not require encryption, it still
// adopts the devices of a previous run, because other nodes may require it.
func (p *encryptionPart) Start(ctx context.Context, r *runner) error {
	r.require(&p.publishKeys)

	p.wireGuard.wait()
	cfg, err := p.wireGuard.config()
	if err != nil {
		return err
	}
	cfg.OnDevice = p.bpf.AttachWireGuard
	cfg.RTT = func(cluster string) time.Duration { return tunnels.GossipRTT(p.tables, cluster) }
	cfg.TransitEndpoint = func(node identity.NodeName, slot uint8) netip.AddrPort {
		return p.transit.Endpoint(transit.Node(node), slot)
	}
	before, err := p.previousModes()
	if err != nil {
		return err
	}
	if p.proofs, err = p.loadProofs(); err != nil {
		return err
	}
	every, _ := time.ParseDuration(p.cfg.Encryption.RotateEvery) // validated with the configuration
	p.enc = tunnels.NewEncryption(tunnels.Config{
		Tables: p.tables, Node: p.self, Mode: p.cfg.Encryption.Mode, MTU: p.underlay.mtu, Before: before,
		Proofs: p.proofs, Every: every, Log: p.log,
		Open: func(ctx context.Context) (tunnels.WireGuard, error) {
			wg, err := wireguard.Open(ctx, cfg)
			if err != nil {
				return nil, err // avoid a nil *WireGuard in an interface
			}
			if err := p.bpf.OfferCompactTCP(); err != nil {
				p.log.Warn("encrypted TCP stays in VXLAN, which takes more CPU", "error", err)
			}
			return wg, nil
		},
		Publish:   func(ctx context.Context, keys []identity.TunnelKey) { p.publishKeys.get()(ctx, keys) },
		Published: p.keysArePublished, Opened: r.reconcilers.Prune,
		Remove: func(ctx context.Context) error { return wireguard.RemoveWireGuard(ctx, cfg) },
	})
	p.ports = &tunnels.Ports{
		Tables: p.tables, Cluster: p.cfg.Cluster.Name, Mode: p.cfg.Encryption.Mode, VXLAN: p.cfg.Node.VXLANPort,
		Renew: p.enc.Renew,
	}
	p.ports.Status = p.enc.WireGuardStatus
	if p.cfg.Encryption.Mode != identity.EncryptOff || wireguard.HasWireGuard(cfg) {
		p.enc.Open(ctx)
	}
	p.tunnels = tunnels.New(p.tables, p.enc)

	tunnelAPI := &tunnelapi.API{Tables: p.tables, Encryption: p.enc, Drops: p.bpf.Drops}
	tunnelAPI.Register(&r.api)
	r.problems.RegisterSection(problems.Encryption, p.enc.Section)
	r.problems.Register(p.enc.StallWarnings)
	r.problems.Register(func() problem.List { return tunnels.FIPSWarnings(tunnels.FIPSSetting, p.enc.Keys()) })
	r.Go(p.tunnels.Run)
	return nil
}

func (p *encryptionPart) Close() error { return p.enc.Close() }

// previousModes returns the tunnel mode for each node, as left in the kernel by
// the previous agent.
func (p *encryptionPart) previousModes() (map[netip.Addr]identity.TunnelMode, error) {
	entries, err := p.bpf.ListNodes()
	if err != nil {
		return nil, fmt.Errorf("read the routes to nodes: %w", err)
	}
	before := map[netip.Addr]identity.TunnelMode{}
	for _, e := range entries {
		if e.At == e.Node && e.Mode != identity.TunnelClosed {
			before[e.Node] = e.Mode
		}
	}
	return before, nil
}

// loadProofs returns what earlier agents knew about the IPs of peers' nodes.
func (p *encryptionPart) loadProofs() (*tunnels.Proofs, error) {
	inherited, err := p.bpf.EncryptedNodeIPs()
	if err != nil {
		return nil, fmt.Errorf("read the routes to nodes: %w", err)
	}
	return tunnels.NewProofs(tunnels.ProofsConfig{
		Tables: p.tables, Cluster: p.cfg.Cluster.Name, Path: filepath.Join(p.cfg.StateDir, tunnels.ProofsFile),
		Inherited: inherited, Log: p.log,
		IsSynced: p.channels.IsSynced,
	})
}

// keysArePublished reports whether the local etcd has synced and holds this
// node's current keys.
func (p *encryptionPart) keysArePublished() bool {
	if !wait.IsClosed(p.channels.OwnSynced()) {
		return false
	}
	txn := p.tables.DB.ReadTxn()
	t := p.tables
	self := identity.NodeName{Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name}
	node, _, known := t.Nodes.Get(txn, t.Nodes.ByKey(self.String()))
	entry, _, published := t.Publications.Get(txn, t.Publications.ByKey(identity.NodeKey(self.Cluster, self.Node)))
	return known && published && entry.Status().Kind == table.Done && slices.Equal(node.Object.TunnelKeys, p.enc.Keys())
}

// handshakesPart starts WireGuard's handshakes and key rotation ahead of the other
// tasks. Other nodes have sessions with the previous run, and learn of this one
// only when it contacts them.
type handshakesPart struct {
	noClose
	encryption *tunnels.Encryption
}

func (p *handshakesPart) Start(_ context.Context, r *runner) error {
	r.GoNow(p.encryption.Run)
	return nil
}
