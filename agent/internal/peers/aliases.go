package peers

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/records"
	"causeway/internal/problem"
)

const (
	// aliasCheckInterval is roughly how often records are compared with the peers'
	// CIDRs, which needs no I/O. aliasRetryDelay is the delay before another
	// attempt to update an outdated record.
	aliasCheckInterval = time.Second
	aliasRetryDelay    = 10 * time.Second
	// networkCheckInterval is how often this node's routes are checked against the
	// aliases.
	networkCheckInterval = 10 * time.Second
)

// AliasedBefore returns the Node.Aliased value that the previous agent persisted
// in dir. Starting without it would make the node's tunnels flap.
func AliasedBefore(dir string) ([]int, error) {
	records, err := loadRecords(dir, slog.New(slog.DiscardHandler)) // Restore logs the errors
	return aliasedIDs(records), err
}

// aliasedIDs returns the sorted IDs of the peers whose pods have aliases.
func aliasedIDs(stored []records.Peer) (ids []int) {
	for _, r := range stored {
		if r.State != records.Left && r.CheckAliases() == nil && r.HasPodAliases() {
			ids = append(ids, int(r.Cluster.ID))
		}
	}
	slices.Sort(ids)
	return ids
}

// withTrustedAliases replaces a record's aliases with those in use on this
// node, if they were edited manually.
func (p *Peers) withTrustedAliases(record records.Peer) records.Peer {
	err := record.CheckAliases()
	if err == nil {
		return record
	}
	p.cfg.Refusals.Add(p.cfg.Self.Cluster, records.PeerKey(record.Name()), err)

	var known records.Peer
	if c := p.cfg.Channels.Get(record.Name()); c != nil && !storeChanged(c.Peer(), record) {
		known = c.Peer()
	}
	record.Aliases = known.Aliases
	record.AliasesSum = known.AliasesSum
	record.RealIPs = known.RealIPs
	return record
}

// maintainAliases allocates aliases for peers' new CIDRs, and looks for networks
// that aliases hide, until ctx is done.
func (p *Peers) maintainAliases(ctx context.Context) {
	var lastNetworkCheck time.Time
	for {
		select {
		case <-time.After(aliasCheckInterval/2 + rand.N(aliasCheckInterval)): // jitter, so that nodes take turns
		case <-ctx.Done():
			return
		}
		channels := p.cfg.Channels.OfPeers()
		for _, c := range channels {
			p.updateAliases(ctx, c)
		}
		if time.Since(lastNetworkCheck) >= networkCheckInterval {
			lastNetworkCheck = time.Now()
			p.aliasConflicts.Set(append(p.findAliasConflicts(channels), p.findGroupConflicts()...)...)
			p.interfaceConflicts.Set(p.checkInterfaces(channels).Degrading()...)
		}
	}
}

// updateAliases updates a peer's record with the peer's current CIDRs.
func (p *Peers) updateAliases(ctx context.Context, c *Channel) {
	record := c.Peer()
	state := c.Follower.State()
	key := records.PeerKey(c.Cluster) + "/aliases"
	switch now := state.Announced; {
	case now == nil || state.Restored: // the record may be newer
	case record.Settled(*now, p.cfg.Claims.Self()) && !state.Overlaps:
		c.lastAliasUpdate = time.Time{}
		p.cfg.Refusals.Clear(c.Cluster, key)
	case (time.Since(c.lastAliasUpdate) >= aliasRetryDelay || !slices.Equal(c.lastAliasCIDRs, now.PodCIDRs)) &&
		p.cfg.Channels.own.Store.Status().Connected:
		c.lastAliasUpdate = time.Now()
		c.lastAliasCIDRs = now.PodCIDRs
		if err := p.cfg.Peering.Settle(ctx, record, *now); err != nil && ctx.Err() == nil &&
			p.cfg.Refusals.Add(c.Cluster, key, err) {
			p.cfg.Log.Warn("failed to assign aliases to a peer's new CIDRs", "peer", c.Cluster, "error", err)
		}
	}
}

// findAliasConflicts describes this node's networks that overlap aliases. The node that
// allocated them may have had other routes, and routes can be added later.
func (p *Peers) findAliasConflicts(channels []*Channel) (problems problem.List) {
	if !slices.ContainsFunc(channels, func(c *Channel) bool { return len(c.Peer().Aliases) > 0 }) {
		return nil
	}
	networks, err := p.cfg.Networks()
	if err != nil {
		return problem.List{problem.New(problem.AliasConflict, "%v", err)}
	}
	for _, c := range channels {
		for _, a := range c.Peer().Aliases {
			if i := slices.IndexFunc(networks, func(n addressplan.Network) bool {
				return n.Range.Overlaps(a.Local)
			}); i >= 0 {
				problems = append(problems, problem.New(problem.AliasConflict,
					"%s, the alias of %s's %s, hides addresses in %s from pods (%s)",
					a.Local, c.Cluster, a.Real, networks[i].Range, networks[i].Use).
					Fix("set peering.aliases to unused CIDRs, then disconnect and reconnect %s", c.Cluster).
					About(problem.Object, a.Local))
			}
		}
	}
	return problems
}

// Problems describes the networks that alias CIDRs shadow.
func (p *Peers) Problems() problem.List { return p.aliasConflicts.Problems() }
