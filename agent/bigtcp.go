package agent

import (
	"cmp"
	"context"
	"slices"

	"causeway/agent/api"
	"causeway/identity"
	"causeway/internal/bigtcp"
	"causeway/tunnel"
)

// setupBigTCP must follow the upkeep of the pods' interfaces, which waits for
// pods that are being added.
func (a *agent) setupBigTCP() {
	cfg := bigtcp.Config{Chained: a.cfg.Cluster.Chained, Tunnel: a.device.Index}
	switch a.cfg.BigTCP {
	case api.BigTCPAuto:
		cfg.Mode = bigtcp.Auto
	case api.BigTCPOn:
		cfg.Mode = bigtcp.On
	}
	for _, p := range a.cfg.Node.PodCIDRs {
		cfg.IPv4, cfg.IPv6 = cfg.IPv4 || p.Addr().Is4(), cfg.IPv6 || p.Addr().Is6()
	}
	a.bigTCP = bigtcp.New(cfg)
	a.upkeep.Add(a.keepBigTCP)
	a.reconcilers.AskAs(api.ProblemDatapath, a.bigTCP.Problems)
}

func (a *agent) keepBigTCP(r *tunnel.Repairs) error {
	if a.bigTCP.Idle() {
		return nil
	}
	var pods []bigtcp.Pod
	for row := range a.tables.Endpoints.All(a.tables.DB.ReadTxn()) {
		pods = append(pods, bigtcp.Pod{Index: row.Object.IfIndex, NetNS: row.Object.NetNS})
	}
	before := a.bigTCP.State()
	err := a.bigTCP.Keep(pods, a.encryptedTunnels(), r.Do)
	if now := a.bigTCP.State(); now != before && !a.bigTCP.Idle() {
		a.log.Info("BIG TCP changed", "enabled", now.Size != 0, "maxSize", now.Size, "reason", now.Reason)
	}
	return err
}

// encryptedTunnels describes in a clause which tunnels this node encrypts, or
// returns "" if none. It reads the configuration and the peers first, because a
// starting agent has no tunnels yet.
func (a *agent) encryptedTunnels() string {
	mode := a.cfg.Encryption.Mode
	if mode == identity.EncryptAll {
		return "encryption is on for all tunnels"
	}
	read := a.tables.DB.ReadTxn()
	var clusters []string
	if mode == identity.EncryptInterCluster {
		for row := range a.tables.Peers.All(read) {
			clusters = append(clusters, row.Object.Name)
		}
	}
	for row := range a.tables.Tunnels.All(read) {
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

// admitPod prepares a connected pod for its first process.
func (a *agent) admitPod(ctx context.Context, ep identity.Endpoint) error {
	if err := a.bigTCP.Add(bigtcp.Pod{Index: ep.IfIndex, NetNS: ep.NetNS}); err != nil {
		a.log.Warn("failed to enable BIG TCP for a pod; will retry", "endpoint", ep.ID(), "error", err)
	}
	return a.policies.Admit(ctx, ep)
}

func (a *agent) bigTCPStatus() api.BigTCP {
	s := a.bigTCP.State()
	return api.BigTCP{
		Mode: cmp.Or(a.cfg.BigTCP, api.BigTCPOff), Enabled: s.Size != 0, IPv4: s.IPv4, IPv6: s.IPv6, MaxSize: s.Size,
		Reason: s.Reason,
	}
}
