// Package dnsfeed is the agent's side of global DNS. A [Publisher] turns the
// cluster's declarations into documents in etcd. A [Feed] resolves all clusters'
// documents, and sends the records to the node's DNS server, which it supervises.
//
// It must not send a server that already answers an incomplete set of records.
package dnsfeed

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/companion"
	"causeway/internal/scope"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb/globaldns"
)

// Config configures a [Feed] and a [Publisher].
type Config struct {
	Cluster, Node string
	Tables        *table.Tables
	Store         kvstore.Store
	// Synced is closed once the tables have the local cluster's rows, from etcd or
	// from the last run.
	Synced <-chan struct{}
	// PeersSynced reports whether the same holds for all peers.
	PeersSynced func() bool
	// BackendsKnown reports whether the tables have the current Services and their
	// backends. On Kubernetes, the local ones do not come from etcd.
	BackendsKnown func() bool
	// BusyPorts, if set, returns the ports that each node cannot give to a gateway.
	BusyPorts func() map[string][]uint16

	Zones, NameServerPeers []string
	// Settings has the server's fixed settings. The feed adds the others.
	Settings globaldns.Settings
	// Addresses are those of the cluster's name server. Without any, a declaration
	// gives them, or else the first nodes do if OnNodes is set.
	Addresses []netip.Addr
	OnNodes   bool

	// Listen is the server's address, or empty if this node has no server.
	Listen string
	// Program is the path of this binary, and Build its ID.
	Program, Build string
	// Dir has the server's socket and log. It exists if global DNS has been enabled.
	Dir   string
	Group *companion.Group // nil means no limits
	Log   *slog.Logger
}

func (c *Config) self() identity.NodeName { return identity.NodeName{Cluster: c.Cluster, Node: c.Node} }

// Feed keeps the records up to date. A changed document costs only its own names,
// and a changed cluster state no name at all, because the server applies it.
type Feed struct {
	cfg    Config
	follow *table.Follow
	// changed wakes the sender.
	changed chan struct{}

	// These belong to Run. documents is by etcd key, and claims by name and then key.
	documents map[string]*globaldns.Document
	claims    map[string]map[string]*globaldns.Document
	servers   map[string]*globaldns.Document
	stale     map[string]struct{}
	// down holds each cluster's failed and drained nodes, and staleClusters the clusters
	// all of whose names are stale.
	down          map[string]map[string]bool
	staleClusters map[string]bool
	// serversStale is true if zones must be resolved again.
	serversStale bool
	view         globaldns.View

	// syncedAt, which belongs to Supervise, is when cfg.Synced was first seen closed.
	syncedAt time.Time

	mu    sync.Mutex
	names map[string]globaldns.Resolution
	zones []globaldns.Zone
	peers map[string]peer
	// drained is true if the local cluster is.
	drained bool
	// unsent holds the names that the server has yet to get. It is nil while the
	// server is not being fed.
	unsent map[string]struct{}
	// status is the server's last, and inherited is Alive from the first fed one.
	status    globaldns.Status
	inherited []string
	connected bool
	failure   error
}

// peer is a peer's state.
type peer struct {
	joining, drained bool
	// reachable is the last result of failure detection, if judged.
	judged, reachable bool
	// returning is true if gossip has a dead peer back, but no node passes probes yet.
	// It may have been rebuilt, and then its documents here are the old cluster's.
	returning bool
}

// New returns a Feed. Call Run and Supervise.
func New(cfg Config) (*Feed, error) {
	// On a full disk, each start of the server tries again.
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil && !statefile.Unwritable(err) {
		return nil, fmt.Errorf("create the DNS server's directory: %w", err)
	}
	if cfg.Group == nil {
		cfg.Group = new(companion.Group)
	}
	f := &Feed{
		cfg: cfg, changed: make(chan struct{}, 1), serversStale: true,
		documents: map[string]*globaldns.Document{}, claims: map[string]map[string]*globaldns.Document{},
		servers: map[string]*globaldns.Document{}, stale: map[string]struct{}{},
		names: map[string]globaldns.Resolution{}, peers: map[string]peer{},
		down: map[string]map[string]bool{}, staleClusters: map[string]bool{},
		view: globaldns.View{
			Self: cfg.Cluster, Zones: cfg.Zones, NameServerPeers: cfg.NameServerPeers,
			Imports: map[string]scope.Namespaces{},
		},
	}
	f.zones = globaldns.ResolveZones(f.view, nil)
	t := cfg.Tables
	f.follow = table.NewFollow(t, append(table.OnTrustedLabels(t, f.onLabels),
		table.Each(t.DNSDocuments, f.onDocument),
		table.Each(t.Peers, f.onPeer),
		table.Each(t.Liveness, f.onLiveness),
		table.Each(t.Reaches, func(read statedb.ReadTxn, r identity.Reach, _ bool) error {
			f.readCluster(read, r.Cluster)
			return nil
		}),
		table.Each(t.Drains, func(read statedb.ReadTxn, d identity.Drain, _ bool) error {
			f.readCluster(read, d.Cluster)
			return nil
		}),
	)...)
	return f, nil
}

// Run follows the tables until ctx is done.
func (f *Feed) Run(ctx context.Context) error {
	return f.follow.Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		f.markStaleClusters(read)
		f.resolve()
		return time.Time{}, nil
	})
}

func (f *Feed) onDocument(_ statedb.ReadTxn, d *globaldns.Document, gone bool) error {
	key := d.Key()
	if d.ID == globaldns.NameServerID {
		f.servers[key] = d
		f.serversStale = true
		if gone {
			delete(f.servers, key)
		}
		return nil
	}
	if old := f.documents[key]; old != nil {
		for _, h := range old.Hosts {
			delete(f.claims[h.Name], key)
			f.stale[h.Name] = struct{}{}
		}
		delete(f.documents, key)
	}
	if gone {
		return nil
	}
	f.documents[key] = d
	for _, h := range d.Hosts {
		if f.claims[h.Name] == nil {
			f.claims[h.Name] = map[string]*globaldns.Document{}
		}
		f.claims[h.Name][key] = d
		f.stale[h.Name] = struct{}{}
	}
	return nil
}

func (f *Feed) onPeer(read statedb.ReadTxn, p table.Peer, gone bool) error {
	f.readCluster(read, p.Name)
	if old, had := f.view.Imports[p.Name]; had && !gone && old == p.Scope.Import {
		return nil
	}
	f.view.Imports[p.Name] = p.Scope.Import
	f.serversStale = true
	if gone {
		delete(f.view.Imports, p.Name)
	}
	f.staleClusters[p.Name] = true
	return nil
}

// onLiveness follows only the verdicts of a node's own cluster, as its publisher would.
func (f *Feed) onLiveness(read statedb.ReadTxn, l identity.Liveness, gone bool) error {
	if f.peers[l.Cluster].returning && (gone || !l.Quarantined) { // Only Run writes peers.
		f.readCluster(read, l.Cluster)
	}
	down := !gone && (l.Draining || l.State == identity.NodeSuspect || l.State == identity.NodeDead)
	switch nodes := f.down[l.Cluster]; {
	case down == nodes[l.Node]:
		return nil
	case !down:
		delete(nodes, l.Node)
	case nodes == nil:
		f.down[l.Cluster] = map[string]bool{l.Node: true}
	default:
		nodes[l.Node] = true
	}
	f.staleClusters[l.Cluster] = true
	return nil
}

func (f *Feed) markStaleClusters(read statedb.ReadTxn) {
	documents := f.cfg.Tables.DNSDocuments
	for cluster := range f.staleClusters {
		for row := range documents.Prefix(read, documents.ByKey(globaldns.DocumentsPrefix(cluster))) {
			for _, h := range row.Object.Hosts {
				f.stale[h.Name] = struct{}{}
			}
		}
	}
	clear(f.staleClusters)
}

func (f *Feed) onLabels(read statedb.ReadTxn) error {
	if now := table.TrustedLabels(f.cfg.Tables, read, f.cfg.self()); !maps.Equal(now, f.view.Labels) {
		f.view.Labels = now
		for name := range f.claims {
			f.stale[name] = struct{}{}
		}
	}
	return nil
}

// readCluster updates a cluster's state. A peer keeps its last one while failure
// detection has no result.
func (f *Feed) readCluster(read statedb.ReadTxn, cluster string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	t := f.cfg.Tables
	row, _, isPeer := t.Peers.Get(read, t.Peers.ByKey(cluster))
	old, had := f.peers[cluster]
	switch {
	case cluster == f.cfg.Cluster:
		f.drained = t.Drained(read, cluster)
	case !isPeer:
		delete(f.peers, cluster)
	default:
		p := old
		p.joining, p.drained = row.Object.Joining, t.Drained(read, cluster)
		r, _, ok := t.Reaches.Get(read, t.Reaches.ByKey(cluster))
		if ok && (r.Object.State != identity.ReachUnknown || r.Object.Quarantined) {
			up := r.Object.State != identity.Unreachable && !r.Object.Quarantined
			p.returning = up && old.judged && !old.reachable && allQuarantined(t, read, cluster)
			p.judged = true
			p.reachable = up && !p.returning
		}
		if had && p == old {
			return
		}
		f.peers[cluster] = p
	}
	wait.Notify(f.changed)
}

func allQuarantined(t *table.Tables, read statedb.ReadTxn, cluster string) (all bool) {
	for row := range t.Liveness.Prefix(read, t.Liveness.ByKey(cluster+"/")) {
		all = row.Object.Quarantined
		if !all {
			break
		}
	}
	return all
}

// resolve brings the stale names and zones up to date.
func (f *Feed) resolve() {
	if len(f.stale) == 0 && !f.serversStale {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	current := map[string]*globaldns.Document{}
	for name := range f.stale {
		if len(f.claims[name]) > 0 {
			var documents []*globaldns.Document
			for key, d := range f.claims[name] {
				if current[key] == nil {
					current[key] = d.Without(f.down[d.Cluster])
				}
				documents = append(documents, current[key])
			}
			f.names[name] = globaldns.Resolve(f.view, name, documents)
		} else {
			delete(f.claims, name)
			delete(f.names, name)
		}
		if f.unsent != nil {
			f.unsent[name] = struct{}{}
		}
	}
	if f.serversStale {
		f.zones = globaldns.ResolveZones(f.view, slices.Collect(maps.Values(f.servers)))
	}
	f.stale = map[string]struct{}{}
	f.serversStale = false
	wait.Notify(f.changed)
}

// clustersLocked returns the state of the local cluster and of each peer.
func (f *Feed) clustersLocked() map[string]globaldns.ClusterState {
	states := map[string]globaldns.ClusterState{f.cfg.Cluster: {Alive: true, Drained: f.drained}}
	for name, p := range f.peers {
		alive := p.reachable || (!p.judged && slices.Contains(f.inherited, name))
		states[name] = globaldns.ClusterState{Alive: alive && !p.joining, Drained: p.drained}
	}
	return states
}

// nextUpdate returns the unsent changes, or everything if replace is set. It
// always has the settings.
func (f *Feed) nextUpdate(replace bool) globaldns.Update {
	f.mu.Lock()
	defer f.mu.Unlock()
	settings := f.cfg.Settings
	settings.Self, settings.Zones, settings.Clusters = f.cfg.Cluster, f.zones, f.clustersLocked()
	u := globaldns.Update{Replace: replace, Settings: &settings}
	names := maps.Keys(f.unsent)
	if replace {
		names = maps.Keys(f.names)
	}
	u.Elsewhere = map[string]globaldns.Elsewhere{}
	for name := range names {
		switch r := f.names[name]; {
		case r.Record != nil:
			u.Records = append(u.Records, r.Record)
		case r.Elsewhere != 0:
			u.Elsewhere[name] = r.Elsewhere
		default:
			u.Gone = append(u.Gone, name)
		}
	}
	f.unsent = map[string]struct{}{}
	return u
}
