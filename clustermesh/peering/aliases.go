package peering

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/kvstore"
)

// This file stores aliases in peer records. The allocation rules are in
// aliasplan.go.

// allocationKey exists while aliases are being allocated. The transaction that
// stores an allocation deletes it, on the condition that it is unchanged since
// before the records were read. Of two concurrent allocations one is therefore
// retried, and no node ever waits for one that has died.
const allocationKey = kvstore.PrivatePrefix + "naming"

// setAliases sets the record's aliases and their checksum.
func (p *Peer) setAliases(aliases identity.Aliases) {
	p.Aliases, p.AliasesSum = aliases, aliasesSum(p.Name(), aliases)
}

func aliasesSum(cluster string, aliases identity.Aliases) string {
	if len(aliases) == 0 {
		return ""
	}
	sum := sha256.Sum256(append([]byte(cluster), encode(aliases)...))
	return hex.EncodeToString(sum[:8])
}

// CheckAliases rejects aliases that were not allocated by an agent. Such
// aliases have not been checked for overlaps, and applying them would break
// every connection to the peer.
func (p *Peer) CheckAliases() error {
	if p.AliasesSum != aliasesSum(p.Name(), p.Aliases) {
		return fmt.Errorf("the aliases of cluster %s were edited manually and are rejected: restore the previous "+
			"value of %s; to change aliases, set peering.aliases, then disconnect and reconnect the cluster",
			p.Name(), PeerKey(p.Name()))
	}
	return nil
}

// HasPodAliases reports whether any of the peer's pod CIDRs has an alias.
func (p *Peer) HasPodAliases() bool { return len(podAliases(p.Aliases, p.Cluster)) > 0 }

func podAliases(all identity.Aliases, of identity.ClusterInfo) identity.Aliases {
	return slices.DeleteFunc(slices.Clone(all), func(a identity.Alias) bool { return !overlapsAny(a.Real, of.PodCIDRs) })
}

// Settled reports whether the record matches the peer's current CIDRs and, with
// aliases applied, none of them overlaps a local CIDR. If either cluster is routed
// by address, all of them must have aliases or real IPs.
func (p *Peer) Settled(now, self identity.ClusterInfo) bool {
	aliased := now
	if p.RealIPs.Preferred {
		aliased = p.RealIPs.Aliased(now)
	}
	if _, missing := p.Aliases.Unaliased(aliased.Ranges()); self.AliasesAll(now) && (missing ||
		!slices.Equal(p.Cluster.DeclaredCIDRs, now.DeclaredCIDRs)) {
		return false
	}
	routed := p.Aliases.LocalRanges(aliased.Ranges())
	if !now.ByAddress() {
		routed = append(routed, p.RealIPs.CIDRs...)
	}
	return slices.Equal(p.Cluster.PodCIDRs, now.PodCIDRs) && slices.Equal(p.Cluster.ServiceCIDRs, now.ServiceCIDRs) &&
		!slices.ContainsFunc(routed, func(r netip.Prefix) bool {
			return overlapsAny(r, self.Ranges())
		})
}

// aliasError explains why a peer's CIDRs cannot be given aliases.
type aliasError struct{ error }

// aliasesFor allocates a cluster's aliases, given the records of all other
// peers. For a new peer, the nodes get the time of wait to name their networks.
func (l *localCluster) aliasesFor(ctx context.Context, before Peer, now side, wait time.Duration) (allocation, error) {
	plan, err := l.addressPlanFor(ctx, now)
	if err == nil && before.State != Connected {
		err = l.addNodeNetworks(ctx, plan, now.info, true, wait)
	}
	if err != nil {
		return allocation{}, err
	}
	a, err := plan.assign(before, now.info)
	if err != nil {
		return allocation{}, aliasError{err}
	}
	return a, nil
}

// addressPlanFor returns the addresses that are in use, apart from a cluster's own.
func (l *localCluster) addressPlanFor(ctx context.Context, now side) (*addressPlan, error) {
	pool, err := l.aliasPool(ctx)
	if err != nil {
		return nil, err
	}
	plan := &addressPlan{self: l.Cluster(), pool: pool, networks: now.networks()}
	plan.machines = slices.Concat(addressesOf(slices.Concat(now.store, now.endpoints)), now.exposure.Nodes)
	entries, err := l.Store.List(ctx, PeersPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the peers: %w", err)
	}
	for _, e := range entries {
		p, err := DecodePeer(e.Key, e.Value)
		if err != nil {
			return nil, err
		}
		if p.Name() == now.info.Name || p.State == Left {
			continue
		}
		if err := p.CheckAliases(); err != nil {
			return nil, aliasError{err}
		}
		plan.others = append(plan.others, p)
	}
	if l.Networks != nil {
		networks, err := l.Networks()
		if err != nil {
			return nil, err
		}
		plan.networks, plan.local = append(plan.networks, networks...), networks
	}
	return plan, nil
}

// networks returns the networks known to be in use around a cluster: its
// machines' addresses, and the CIDRs of its peers, which may be connected next.
func (s side) networks() (all []Network) {
	for _, a := range addressesOf(slices.Concat(s.store, s.endpoints, s.exposure.PublicStore,
		s.exposure.PublicEndpoints, s.exposure.Transit)) {
		all = append(all, Network{
			Range: netip.PrefixFrom(a, a.BitLen()), Use: "cluster " + s.info.Name + " is reachable at this address",
		})
	}
	for _, k := range s.peers {
		for _, r := range k.info.Ranges() {
			all = append(all, Network{Range: r, Use: "cluster " + k.info.Name + " uses it"})
		}
	}
	return all
}

// addressesOf returns the IPs of the endpoints that are not DNS names.
func addressesOf(endpoints []string) (all []netip.Addr) {
	for _, endpoint := range endpoints {
		if at, err := netip.ParseAddrPort(strings.TrimPrefix(endpoint, "https://")); err == nil {
			all = append(all, at.Addr())
		}
	}
	return all
}

// tryAliases returns the aliases that a new peer would get, or the conflict
// that prevents them. It writes nothing.
func (l *localCluster) tryAliases(
	ctx context.Context, own, peer side, t terms,
) (a allocation, conflicts []string, err error) {
	record := Peer{Path: cmp.Or(own.path, peer.path).path(), Authority: string(peer.pem)}
	t.applyAddresses(&record)
	a, err = l.aliasesFor(ctx, record, peer, previewWait)
	if errors.As(err, new(aliasError)) {
		return a, []string{err.Error()}, nil
	}
	return a, nil, err
}

// writeWithAliases updates a record with the CIDRs in now and their aliases, and
// writes it together with ops if the conditions hold.
func (l *localCluster) writeWithAliases(
	ctx context.Context, p *Peer, now side, conds []kvstore.Condition, ops ...kvstore.Op,
) error {
	before := *p
	p.Cluster.PodCIDRs = now.info.PodCIDRs
	p.Cluster.ServiceCIDRs = now.info.ServiceCIDRs
	p.Cluster.DeclaredCIDRs = now.info.DeclaredCIDRs
	if p.Cluster.ByAddress() != now.info.ByAddress() {
		p.Cluster.Capabilities = now.info.Capabilities // they determine which CIDRs are valid
	}
	for {
		mark, err := l.beginAllocation(ctx)
		if err != nil {
			return err
		}
		a, err := l.aliasesFor(ctx, before, now, decisionWait)
		if err == nil {
			err = l.checkIDs(ctx, *p)
		}
		if err == nil {
			p.setAliases(a.aliases)
			p.RealIPs = a.real
			err = l.Store.Txn(ctx, append(slices.Clip(conds), mark), append(slices.Clip(ops),
				kvstore.Op{Kind: kvstore.OpPut, Key: PeerKey(p.Name()), Value: EncodePeer(*p)}, kvstore.Op{
					Kind: kvstore.OpDelete, Key: allocationKey,
				}))
		}
		if err == nil {
			return nil
		}
		if overtaken := l.abortAllocation(ctx, mark); !overtaken || !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
}

// beginAllocation returns a condition that holds until another allocation is
// stored.
func (l *localCluster) beginAllocation(ctx context.Context) (kvstore.Condition, error) {
	for {
		if err := l.Store.Create(ctx, allocationKey, []byte("{}")); err != nil && !errors.Is(err, kvstore.ErrConflict) {
			return kvstore.Condition{}, err
		}
		if mark, err := l.Store.Get(ctx, allocationKey); !errors.Is(err, kvstore.ErrNotFound) {
			return kvstore.Condition{Key: allocationKey, Revision: mark.Revision}, err
		}
	}
}

// abortAllocation abandons an allocation, and reports whether another one was stored
// first. If etcd is unavailable, the next allocation deletes the key.
func (l *localCluster) abortAllocation(ctx context.Context, mark kvstore.Condition) (overtaken bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	err := l.Store.Txn(ctx, []kvstore.Condition{mark}, []kvstore.Op{{Kind: kvstore.OpDelete, Key: allocationKey}})
	return errors.Is(err, kvstore.ErrConflict)
}

func (m *recordMaintainer) settle(ctx context.Context, known Peer, now identity.ClusterInfo) error {
	local, err := m.node.describe(ctx)
	if err != nil {
		return err
	}
	p, found, err := m.records.get(ctx, known.Name())
	if err != nil || !found || p.User != known.User || p.State == Left {
		return err
	}
	if err := p.CheckAliases(); err != nil {
		return err
	}
	peer := side{info: now, store: p.StoreEndpoints, endpoints: p.Endpoints}
	// Check before writing, because another agent has usually done the work.
	a, err := local.aliasesFor(ctx, p.Peer, peer, previewWait)
	if err != nil || (slices.Equal(a.aliases, p.Aliases) && a.real.Equal(p.RealIPs) && p.Settled(now, local.Cluster())) {
		return err
	}
	err = local.writeWithAliases(ctx, &p.Peer, peer, []kvstore.Condition{{
		Key: PeerKey(p.Name()), Revision: p.revision,
	}})
	if errors.Is(err, kvstore.ErrConflict) {
		return nil // the change to the record triggers another call
	}
	return err
}
