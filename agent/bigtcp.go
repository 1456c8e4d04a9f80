package agent

import (
	"cmp"
	"context"
	"log/slog"
	"slices"

	"causeway/clustermesh/table"
	"causeway/datapath/bigtcp"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// bigTCPPart keeps the GSO and GRO limits of the node's and the pods' interfaces.
// Its check must follow that of the pods' interfaces, which waits for pods that
// are being added.
type bigTCPPart struct {
	noClose
	cfg    Config
	log    *slog.Logger
	tables *table.Tables
	device vxlan.Device
	upkeep *upkeep.Upkeep

	keeper *bigtcp.Reconciler
}

func (p *bigTCPPart) Start(_ context.Context, r *runner) error {
	cfg := bigtcp.Config{Chained: p.cfg.Cluster.Chained, Tunnel: p.device.Index}
	switch p.cfg.BigTCP {
	case api.BigTCPAuto:
		cfg.Mode = bigtcp.Auto
	case api.BigTCPOn:
		cfg.Mode = bigtcp.On
	}
	for _, p := range p.cfg.Node.PodCIDRs {
		cfg.IPv4, cfg.IPv6 = cfg.IPv4 || p.Addr().Is4(), cfg.IPv6 || p.Addr().Is6()
	}
	p.keeper = bigtcp.New(cfg)
	p.upkeep.Add(p.check)
	r.problems.Register(p.keeper.Problems)
	r.api.AddToStatus(func(s *api.Status) { s.BigTCP = p.status() })
	return nil
}

func (p *bigTCPPart) check(r *upkeep.Repairs) error {
	if p.keeper.Idle() {
		return nil
	}
	var pods []bigtcp.Pod
	for row := range p.tables.Endpoints.All(p.tables.DB.ReadTxn()) {
		pods = append(pods, bigtcp.Pod{Index: row.Object.IfIndex, NetNS: row.Object.NetNS})
	}
	before := p.keeper.State()
	err := p.keeper.Keep(pods, p.encryptedTunnels(), r.Do)
	if now := p.keeper.State(); now != before && !p.keeper.Idle() {
		p.log.Info("BIG TCP changed", "enabled", now.Size != 0, "maxSize", now.Size, "reason", now.Reason)
	}
	return err
}

// encryptedTunnels describes in a clause which tunnels this node encrypts, or
// returns "" if none. It reads the configuration and the peers first, because a
// starting agent has no tunnels yet.
func (p *bigTCPPart) encryptedTunnels() string {
	mode := p.cfg.Encryption.Mode
	if mode == identity.EncryptAll {
		return "encryption is on for all tunnels"
	}
	read := p.tables.DB.ReadTxn()
	var clusters []string
	if mode == identity.EncryptInterCluster {
		for row := range p.tables.Peers.All(read) {
			clusters = append(clusters, row.Object.Name)
		}
	}
	for row := range p.tables.Tunnels.All(read) {
		if t := &row.Object; !t.Self && t.Mode != identity.TunnelPlain {
			clusters = append(clusters, t.Cluster)
			break
		}
	}
	if len(clusters) == 0 {
		return ""
	}
	return "tunnels to cluster " + slices.Min(clusters) + " are encrypted"
}

// addPod raises the limits of a new pod's interface.
func (p *bigTCPPart) addPod(ep identity.Endpoint) {
	if err := p.keeper.Add(bigtcp.Pod{Index: ep.IfIndex, NetNS: ep.NetNS}); err != nil {
		p.log.Warn("failed to enable BIG TCP for a pod; will retry", "endpoint", ep.ID(), "error", err)
	}
}

func (p *bigTCPPart) status() api.BigTCP {
	s := p.keeper.State()
	return api.BigTCP{
		Mode: cmp.Or(p.cfg.BigTCP, api.BigTCPOff), Enabled: s.Size != 0, IPv4: s.IPv4, IPv6: s.IPv6, MaxSize: s.Size,
		Reason: s.Reason,
	}
}
