package clustermesh

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// OwnConfig describes the local node.
type OwnConfig struct {
	Tables  *table.Tables
	Node    identity.Node
	Cluster identity.ClusterInfo
	// Kubernetes is true if backends come from the API server's EndpointSlices,
	// rather than from matching service selectors against local endpoints.
	Kubernetes bool
	// External may be nil. With Kubernetes, the Exporter publishes the forwarders.
	External ExternalBackends
	Log      *slog.Logger
}

// Own is the source for the local node's entries. From the endpoints table and
// the cluster's services, it derives the node's own rows and the publications
// that announce them to other nodes. Local addresses and backends therefore
// work without etcd.
type Own struct {
	OwnConfig
	sequence uint64
	// slices holds the results of slicesOf, by service.
	slices map[lb.Name][]lb.Slice
	// addresses holds the last seen addresses of each endpoint, by ID.
	addresses map[string][]netip.Addr
	// dirty holds the services whose backends must be recomputed.
	dirty  map[lb.Name]struct{}
	census ownCensus
	follow *table.Follow
}

// NewOwn returns an Own. It writes only the node's own entry until Run is
// called.
func NewOwn(cfg OwnConfig) (*Own, error) {
	l := &Own{
		OwnConfig: cfg, slices: map[lb.Name][]lb.Slice{}, addresses: map[string][]netip.Addr{},
		dirty: map[lb.Name]struct{}{}, census: ownCensus{dirty: true},
	}
	l.Node.Local = true
	l.sequence = cfg.Node.Sequence
	if l.Node.Numbered() {
		l.Node.Ranges = identity.Aliases(nil).Pairs(cfg.Cluster.PodCIDRs)
	}

	l.follow = table.NewFollow(cfg.Tables, append(l.censusInputs(),
		table.Each(cfg.Tables.Endpoints, func(read statedb.ReadTxn, ep identity.Endpoint, gone bool) error {
			return l.syncEndpoint(read, ep, gone, l.dirty)
		}),
		table.Each(cfg.Tables.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error {
			if s.Cluster == l.Node.Cluster && !l.Kubernetes {
				l.dirty[s.Name] = struct{}{}
				if _, exported := l.slices[lb.DerivedName(s.Name)]; exported || s.Shared {
					l.dirty[lb.DerivedName(s.Name)] = struct{}{}
				}
			}
			return nil
		}),
		table.When(l.forwardersChanged, l.markManual),
	)...)
	return l, l.putNode()
}

// putNode writes the node's own rows and its first publications.
func (l *Own) putNode() error {
	t := l.Tables
	txn := t.DB.WriteTxn(t.Nodes, t.Addresses, t.Publications)
	defer txn.Abort()
	if _, err := table.Put(txn, t.Nodes, l.Node, table.Equal); err != nil {
		return err
	}
	if err := table.PutNodeAddresses(txn, t, l.Node); err != nil {
		return err
	}
	if err := l.publish(txn, identity.ClusterKey, identity.EncodeCluster(l.Cluster), false); err != nil {
		return err
	}

	if l.Node.Numbered() {
		owner := identity.NumberOwner{Node: l.Node.Name, Instance: l.Node.Instance}
		if err := l.publish(txn, identity.NumberKey(l.Node.Cluster, l.Node.Number), identity.EncodeNumber(owner),
			true); err != nil {
			return err
		}
	}

	if err := l.publish(txn, identity.NodeKey(l.Node.Cluster, l.Node.Name), identity.EncodeNode(l.Node),
		true); err != nil {
		return err
	}
	txn.Commit()
	return nil
}

// Own reconciles the keys that an etcd listing found for this node with the
// desired ones. See FollowerConfig.Own.
func (l *Own) Own(ctx context.Context, keys []string, complete bool) {
	l.After(ctx, func() {
		if err := l.repair(keys, complete); err != nil {
			l.Log.Error("failed to check this node's entries in etcd", "error", err)
		}
	})
}

// Disputed republishes this node's entries after another writer has changed
// them in etcd. The node entry is rewritten only if no other machine has taken
// the name; see Publisher.
func (l *Own) Disputed(ctx context.Context, keys []string) {
	l.After(ctx, func() {
		if err := l.republish(keys); err != nil {
			l.Log.Error("failed to repair this node's entries in etcd", "keys", keys, "error", err)
		}
	})
}

func (l *Own) republish(keys []string) error {
	t := l.Tables
	txn := t.DB.WriteTxn(t.Publications)
	defer txn.Abort()
	for _, key := range keys {
		row, _, ok := t.Publications.Get(txn, t.Publications.ByKey(key))
		if !ok {
			continue // withdrawn meanwhile
		}
		if _, _, err := t.Publications.Insert(txn, table.NewRow(row.Object)); err != nil {
			return err
		}
	}

	txn.Commit()
	return nil
}

// After runs f once this node's rows reflect the current contents of the
// tables.
func (l *Own) After(ctx context.Context, f func()) { l.follow.After(ctx, f) }

// Run keeps rows and publications in sync with endpoints and services until ctx
// is done.
func (l *Own) Run(ctx context.Context) error {
	return l.follow.Run(ctx, func(read statedb.ReadTxn) (again time.Time, err error) {
		for name := range l.dirty {
			if err := l.syncService(read, name); err != nil {
				return again, err
			}
		}
		clear(l.dirty)
		return again, l.syncCensus()
	})
}

// syncEndpoint updates one endpoint's address rows and publications, and marks the
// affected services as dirty.
func (l *Own) syncEndpoint(
	read statedb.ReadTxn, ep identity.Endpoint, gone bool, dirty map[lb.Name]struct{},
) error {
	former := l.addresses[ep.ID()]
	now := validAddresses(ep)
	if ep.Tentative {
		now = nil
	}

	for name, held := range l.slices {
		if name.Namespace == ep.Namespace && (holdsBackend(held, former) || holdsBackend(held, now)) {
			dirty[name] = struct{}{}
		}
	}

	if !l.Kubernetes {
		l.markMatching(read, ep, dirty)
	}
	if gone {
		delete(l.addresses, ep.ID())
	} else {
		l.addresses[ep.ID()] = now
	}

	t := l.Tables
	txn := t.DB.WriteTxn(t.Addresses, t.Claims, t.Backends, t.Stale, t.Publications)
	defer txn.Abort()
	for _, a := range slices.Concat(former, now) {
		if !gone && slices.Contains(now, a) {
			continue
		}
		// This includes former addresses, in case the endpoint was deleted and
		// added again between two passes.
		if err := l.withdrawAddress(txn, ep, a); err != nil {
			return err
		}
	}

	if !gone {
		for _, a := range now {
			if err := l.publishAddress(txn, ep, a); err != nil {
				return err
			}
		}
	}

	if err := table.JudgeBackends(txn, t); err != nil {
		return err
	}
	txn.Commit()
	return nil
}

// markMatching marks the services that select ep as dirty.
func (l *Own) markMatching(read statedb.ReadTxn, ep identity.Endpoint, dirty map[lb.Name]struct{}) {
	for row := range l.Tables.Services.Prefix(read, l.Tables.Services.ByKey(l.Node.Cluster+"/"+ep.Namespace+"/")) {
		exported, derived := row.Object.DerivedOf()
		if ep.Labels.Matches(row.Object.Selector) || ep.Service == row.Object.Name.Name ||
			(derived && ep.Service == exported.Name) {
			dirty[row.Object.Name] = struct{}{}
		}
	}
}

func validAddresses(ep identity.Endpoint) []netip.Addr {
	return slices.DeleteFunc(ep.Addresses(), func(a netip.Addr) bool { return !a.IsValid() })
}

// publishAddress writes the row and the publication for an endpoint's address,
// unless they are up to date, as when only the endpoint's status has changed.
func (l *Own) publishAddress(txn statedb.WriteTxn, ep identity.Endpoint, a netip.Addr) error {
	t := l.Tables
	row := identity.Address{
		Cluster: l.Node.Cluster, ClusterID: l.Node.ClusterID,
		Prefix:   netip.PrefixFrom(a, a.BitLen()),
		Identity: ep.Identity, Node: l.Node.Name, NodeAddress: l.Node.Address, Endpoint: ep.ID(),
		Workload: ep.Workload, Forwarding: ep.Forwarding(), Local: true,
	}
	if l.Node.Numbered() {
		row.Claimed = ep.Claimed
		return l.publishClaim(txn, row)
	}

	if old, _, had := t.Addresses.Get(txn, t.Addresses.ByKey(t.Addresses.Key(row))); had {
		row.Version = old.Object.Version
		if table.Equal(old.Object, row) {
			return nil
		}
	}

	row.Version = l.nextVersion()
	if _, err := table.Put(txn, t.Addresses, row, table.Equal); err != nil {
		return err
	}
	return l.publish(txn, identity.AddressKey(l.Node.Cluster, a), identity.EncodeAddress(row), true)
}

// withdrawAddress undoes publishAddress, unless the address now belongs to
// another endpoint.
func (l *Own) withdrawAddress(txn statedb.WriteTxn, ep identity.Endpoint, a netip.Addr) error {
	if l.Node.Numbered() {
		return l.withdrawClaim(txn, ep, a)
	}
	t := l.Tables
	row, _, ok := t.Addresses.Get(txn, t.Addresses.ByKey(l.Node.Cluster+"/"+netip.PrefixFrom(a, a.BitLen()).String()))
	if !ok || row.Object.Endpoint != ep.ID() {
		return nil
	}
	if _, _, err := t.Addresses.Delete(txn, row); err != nil {
		return err
	}
	return table.Remove(txn, t.Publications, identity.AddressKey(l.Node.Cluster, a))
}

// holdsBackend reports whether any of the addresses is a backend in the slices.
func holdsBackend(held []lb.Slice, addresses []netip.Addr) bool {
	for _, slice := range held {
		for _, backend := range slice.Backends {
			if slices.Contains(addresses, backend.Address) {
				return true
			}
		}
	}
	return false
}

// syncService brings this node's slices of one service up to date.
func (l *Own) syncService(read statedb.ReadTxn, name lb.Name) error {
	t := l.Tables
	var want []lb.Slice
	if row, _, ok := t.Services.Get(read, t.Services.ByKey(l.Node.Cluster+"/"+name.String())); ok {
		want = l.slicesOf(read, row.Object)
	}

	txn := t.DB.WriteTxn(t.Backends, t.Stale, t.Publications)
	defer txn.Abort()
	had := map[string]lb.Slice{}
	for _, slice := range l.slices[name] {
		had[slice.Slice] = slice
	}

	for i, slice := range want {
		delete(had, slice.Slice)
		if slice.Incarnation != 0 {
			continue // unchanged
		}

		version := l.nextVersion()
		slice.Incarnation = version.Incarnation
		slice.Sequence = version.Sequence
		want[i] = slice
		if !slice.OnlyForPeers() {
			if err := table.PutSlice(txn, t, slice); err != nil {
				return err
			}
		}

		if slice.OfCluster() {
			continue
		}
		if err := l.publish(txn, slice.Key(), lb.EncodeSlice(slice), true); err != nil {
			return err
		}
	}

	for _, slice := range had {
		if err := table.DropSlice(txn, t, slice); err != nil {
			return err
		}
		if err := table.Remove(txn, t.Publications, slice.Key()); err != nil {
			return err
		}
	}

	txn.Commit()
	if len(want) == 0 {
		delete(l.slices, name)
	} else {
		l.slices[name] = want
	}
	return nil
}

// endpointViews lists this node's endpoints in the service's namespace.
func (l *Own) endpointViews(read statedb.ReadTxn, service lb.Service) []lb.EndpointView {
	var views []lb.EndpointView
	for row := range l.Tables.Endpoints.Prefix(read, l.Tables.Endpoints.ByKey(service.Name.Namespace+"/")) {
		ep := row.Object
		if ep.External() {
			continue
		}
		if ep.Service != "" {
			views = append(views, lb.HostBackend(&ep))
			continue
		}
		views = append(views, lb.EndpointView{
			Addresses: validAddresses(ep), ID: ep.ID(), Labels: ep.Labels,
			Ready: ep.State == identity.EndpointReady,
		})
	}
	return views
}

// repair compares this node's keys in etcd with its publications. It
// republishes missing keys and, if complete is true, deletes stale ones.
func (l *Own) repair(keys []string, complete bool) error {
	t := l.Tables
	txn := t.DB.WriteTxn(t.Publications)
	defer txn.Abort()
	stored := map[string]struct{}{}
	for _, key := range keys {
		stored[key] = struct{}{}
	}

	for _, row := range sortPublications(statedb.Collect(t.Publications.All(txn))) {
		if _, ok := stored[row.Object.Key]; !ok && row.Status().Kind == table.Done {
			if _, _, err := t.Publications.Insert(txn, table.NewRow(row.Object)); err != nil {
				return err
			}
		}
		delete(stored, row.Object.Key)
	}

	delete(stored, l.markerKey())
	if err := l.publishMarker(txn); err != nil {
		return err
	}

	if !complete {
		clear(stored)
	}

	for _, key := range slices.Sorted(maps.Keys(stored)) {
		l.Log.Info("removed a stale entry from this node's previous run", "key", key)
		// Insert and then delete the row, so that the reconciler sees a
		// deletion and retries it.
		if _, err := table.Put(txn, t.Publications, table.Publication{Key: key}, table.Equal); err != nil {
			return err
		}
		if err := table.Remove(txn, t.Publications, key); err != nil {
			return err
		}
	}

	txn.Commit()
	return nil
}

// sortPublications sorts the cluster entry first, so that nothing else is written to
// another cluster's etcd, and the node's sync marker last, because it announces
// that all entries are present.
func sortPublications(
	publications []*table.Row[table.Publication],
) []*table.Row[table.Publication] {
	slices.SortStableFunc(publications, func(a, b *table.Row[table.Publication]) int {
		return rankKey(a.Object.Key) - rankKey(b.Object.Key)
	})
	return publications
}

func (l *Own) publish(txn statedb.WriteTxn, key string, value []byte, leased bool) error {
	_, err := table.Put(txn, l.Tables.Publications, table.Publication{
		Key: key, Value: string(value), Leased: leased,
	}, table.Equal)
	return err
}

// nextVersion returns the version for the node's next write.
func (l *Own) nextVersion() identity.Version {
	l.sequence++
	return identity.Version{Incarnation: l.Node.Incarnation, Sequence: l.sequence}
}
