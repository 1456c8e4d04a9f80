package agent

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"causeway/agent/tunnels"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/tunnel"
	"causeway/tunnel/transit"
)

// prepareEncryption creates the WireGuard devices, without keys, while the BPF
// programs load. The returned function waits for that, and may be called more
// than once.
func (a *agent) prepareEncryption(ctx context.Context, mtu tunnels.MTUs) (wait func()) {
	cfg, err := a.wireGuardConfig(mtu)
	if err != nil || a.cfg.Encryption.Mode == identity.EncryptOff {
		return func() {} // setupEncryption reports the error
	}
	return tunnel.PrepareWireGuard(ctx, cfg)
}

// setupEncryption opens WireGuard before any etcd is read, so that sessions
// exist before their nodes are known. If this node does not require encryption,
// it still adopts the devices of a previous run, because other nodes may
// require it.
func (a *agent) setupEncryption(ctx context.Context, mtu tunnels.MTUs) error {
	cfg, err := a.wireGuardConfig(mtu)
	if err != nil {
		return err
	}
	cfg.OnDevice = a.datapath.AttachWireGuard
	cfg.TransitEndpoint = func(node identity.NodeName, slot uint8) netip.AddrPort {
		return a.transit.Endpoint(transit.Node(node), slot)
	}
	before, err := a.tunnelsBefore()
	if err != nil {
		return err
	}
	every, _ := time.ParseDuration(a.cfg.Encryption.RotateEvery) // validated with the configuration
	a.enc = tunnels.NewEncryption(tunnels.Config{
		Tables: a.tables, Node: a.self(), Mode: a.cfg.Encryption.Mode, MTU: mtu, Before: before,
		Every: every, Log: a.log,
		Open: func(ctx context.Context) (tunnels.WireGuard, error) {
			wg, err := tunnel.OpenWireGuard(ctx, cfg)
			if err != nil {
				return nil, err // avoid a nil *WireGuard in an interface
			}
			return wg, nil
		},
		Publish:   func(ctx context.Context, keys []identity.TunnelKey) { a.local.SetTunnelKeys(ctx, keys) },
		Published: a.keysArePublished, Opened: a.reconcilers.Prune,
		Remove: func(ctx context.Context) error { return tunnel.RemoveWireGuard(ctx, cfg) },
	})
	a.ports = &tunnels.Ports{
		Tables: a.tables, Cluster: a.cfg.Cluster.Name, Mode: a.cfg.Encryption.Mode, VXLAN: a.cfg.Node.VXLANPort,
		Renew: a.enc.Renew,
	}
	a.ports.Status = a.enc.WireGuardStatus
	if a.cfg.Encryption.Mode != identity.EncryptOff || tunnel.HasWireGuard(cfg) {
		a.enc.Open(ctx)
	}
	return nil
}

// tunnelsBefore returns the tunnel mode for each node, as left in the kernel by
// the previous agent.
func (a *agent) tunnelsBefore() (map[netip.Addr]identity.TunnelMode, error) {
	entries, err := a.datapath.ListNodes()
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

// wireGuardConfig returns the WireGuard settings from the configuration.
func (a *agent) wireGuardConfig(mtu tunnels.MTUs) (tunnel.WireGuardConfig, error) {
	c, self := a.cfg.Encryption, a.self()
	program, err := os.Executable()
	if err != nil {
		return tunnel.WireGuardConfig{}, fmt.Errorf("locate this binary to run userspace WireGuard: %w", err)
	}
	cfg := tunnel.WireGuardConfig{
		StateDir: filepath.Join(a.cfg.StateDir, "wireguard"), Node: a.cfg.Node.Address, Name: c.DeviceName,
		Kind: c.Kind, Cgroup: c.Cgroup,
		Command: []string{program, "wireguard"}, MTU: tunnel.WireGuardMTU(mtu.Underlay, a.cfg.Node.Address),
		VXLANPort: a.cfg.Node.VXLANPort, Log: a.log,
		Unlisted: a.cfg.Cluster.Chained, TransitDir: a.cfg.transitDir(),
	}
	cfg.Keepalive, _ = time.ParseDuration(c.Keepalive) // validated with the configuration
	for slot := range uint8(identity.TunnelSlots) {
		cfg.Tunnel[slot], cfg.MeshTunnel[slot], cfg.Ports[slot] = self.TunnelAddress(slot), self.MeshTunnelAddress(slot), c.Ports[slot]
	}
	return cfg, nil
}

// self returns this node as described by the configuration.
func (a *agent) self() identity.Node {
	self := identity.Node{
		Cluster: a.cfg.Cluster.Name, ClusterID: a.cfg.Cluster.ID, Name: a.cfg.Node.Name, Address: a.cfg.Node.Address,
		PodCIDRs: a.cfg.Node.PodCIDRs,
		Chained:  a.cfg.Cluster.Chained, Encryption: a.cfg.Encryption.Mode, Number: a.number,
	}
	if self.Numbered() {
		self.Families = a.cfg.info().Families()
	}
	return self
}

// keysArePublished reports whether the local etcd has synced and holds this
// node's current keys.
func (a *agent) keysArePublished() bool {
	if !a.channels.IsSynced(a.cfg.Cluster.ID) {
		return false
	}
	txn, t := a.tables.DB.ReadTxn(), a.tables
	node, _, known := t.Nodes.Get(txn, t.Nodes.ByKey(a.node.NodeName().String()))
	entry, _, there := t.Publications.Get(txn, t.Publications.ByKey(identity.NodeKey(a.node.Cluster, a.node.Name)))
	return known && there && entry.Status().Kind == table.Done && slices.Equal(node.Object.TunnelKeys, a.enc.Keys())
}
