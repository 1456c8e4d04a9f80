package agent

import (
	"encoding/json"
	"net/netip"
	"path/filepath"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/peering/addressplan"
	"causeway/datapath/ciliummaps"
	"causeway/identity"
	"causeway/tunnel/underlay"
)

const reachedFile = "reached.json"

// newReached returns the node's memory of the addresses that no peer may take.
func (p *datapathPart) newReached() *underlay.Reached {
	cfg := underlay.ReachedConfig{Sockets: p.cfg.Joined, Remember: mayCollide, Log: p.log}
	if p.cfg.Cluster.Standby {
		return underlay.NewReached(cfg) // Cilium's ClusterMesh reaches the very pods of future peers.
	}

	if p.cilium.primary {
		cfg.Untracked = func(visit func(netip.Addr)) error { return ciliummaps.Ends(ciliummaps.Dir, visit) }
	}

	file := filepath.Join(p.cfg.StateDir, reachedFile)
	_, _ = statefile.Load(reachedFile, file, p.log, statefile.JSON(&cfg.Saved))
	cfg.Save = func(seen map[netip.Addr]time.Time) {
		if data, err := json.Marshal(seen); err == nil {
			_ = statefile.Save(file, data) // It is retried, and the status reports a failure.
		}
	}
	return underlay.NewReached(cfg)
}

// mayCollide reports whether a peer could get an address. A public CIDR always has an alias.
func mayCollide(a netip.Addr) bool {
	return !addressplan.IsPublic(netip.PrefixFrom(a, a.BitLen())) || identity.AliasCIDR.Contains(a)
}
