// Package table holds an agent's desired state in in-memory tables. It defines
// the tables, their keys and each row's reconciliation status. It reads no
// external state, and must not depend on the sources that write rows or the
// reconcilers that apply them.
package table

import (
	"encoding/json"
	"fmt"
	"iter"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"
	"github.com/cilium/statedb/index"

	"causeway/identity"
	"causeway/internal/routing"
	"causeway/lb"
	"causeway/policy"
)

// Row holds an object written by a source, and its reconciliation status. The
// object is immutable: an update replaces the row. A status update is not a
// table change and does not wake table watchers; see Table.Answers. Do not
// compare rows by pointer: the large tables return a copy on each read.
type Row[T any] struct {
	Object T
	since  int64 // when it was written, in nanoseconds since 1970
	answer atomic.Pointer[Status]
	// cell replaces since and answer in a packed table, where a Row is a copy.
	cell *cell
}

// StatusKind is a row's reconciliation state.
type StatusKind string

// Reconciliation states. A row is pending until the table's reconciler reports
// success or an error.
const (
	Pending StatusKind = "pending"
	Done    StatusKind = "done"
	Failed  StatusKind = "error"
)

// Status is the result of applying a row to its target.
type Status struct {
	Kind  StatusKind `json:"kind"`
	Error string     `json:"error,omitempty"`
	At    time.Time  `json:"at,omitzero"`
}

// NewRow returns a row that is pending reconciliation.
func NewRow[T any](object T) *Row[T] { return &Row[T]{Object: object, since: time.Now().UnixNano()} }

// Status returns the row's reconciliation status.
func (r *Row[T]) Status() Status {
	if answer := r.status().Load(); answer != nil {
		return *answer
	}
	return Status{Kind: Pending, At: time.Unix(0, r.since)}
}

// Answer sets the row's reconciliation status. After updating a batch of rows,
// the reconciler must call Table.Answered.
func (r *Row[T]) Answer(s *Status) { r.status().Store(s) }

func (r *Row[T]) status() *atomic.Pointer[Status] {
	if r.cell != nil {
		return &r.cell.answer
	}
	return &r.answer
}

// Table is a table of rows. Its primary key is always a string, so that
// messages can identify rows.
type Table[T any] struct {
	statedb.RWTable[*Row[T]]
	Key      func(T) string
	key      statedb.Index[*Row[T], string]
	answered *bell
}

// Answers returns a channel that is closed when the reconciler next updates row
// statuses. Call it before reading the rows to avoid missing an update.
func (t Table[T]) Answers() <-chan struct{} { return t.answered.next() }

// Answered wakes the goroutines waiting on Answers.
func (t Table[T]) Answered() { t.answered.ring() }

// bell wakes those who wait for it, and costs nothing if nobody does.
type bell struct {
	mu   sync.Mutex
	rung chan struct{} // nil: nobody waits
}

func (b *bell) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.rung == nil {
		b.rung = make(chan struct{})
	}
	return b.rung
}

func (b *bell) ring() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.rung != nil {
		close(b.rung)
		b.rung = nil
	}
}

// ByKey queries the row with the given primary key.
func (t Table[T]) ByKey(key string) statedb.Query[*Row[T]] { return t.key.Query(key) }

// Tables is the desired state of an agent.
type Tables struct {
	DB         *statedb.DB
	Nodes      Table[identity.Node]
	Identities Table[identity.Identity]
	Addresses  Table[identity.Address]
	Endpoints  Table[identity.Endpoint]
	Services   Table[lb.Service]
	Backends   Table[lb.Backend]
	// Claims holds every node's claim to a pod IP in clusters that are routed by
	// address. Write it with PutClaim and DropClaim.
	Claims Table[identity.Address]
	// Frontends and Targets are derived from services and backends. They hold
	// the addresses that this node load-balances, and their destinations.
	Frontends Table[lb.Frontend]
	Targets   Table[lb.Target]
	// Routes is derived from services. It configures the ports that are
	// load-balanced at L7.
	Routes Table[lb.Route]
	// RoutedPorts is derived from services and gateway routes. It configures the
	// ports that routes send requests to.
	RoutedPorts Table[lb.RoutedPort]
	// Liveness holds node liveness, and Reaches holds cluster reachability.
	Liveness Table[identity.Liveness]
	Reaches  Table[identity.Reach]
	// Drains holds the drain state of each cluster that has ever been drained.
	Drains Table[identity.Drain]
	// Tunnels is derived from nodes. It describes how packets are sent to each
	// node.
	Tunnels Table[identity.Tunnel]
	// Publications holds the keys that this node maintains in its cluster's
	// etcd.
	Publications Table[Publication]
	// Peers are the other clusters that this one is connected with.
	Peers Table[Peer]
	// Documents holds network policies and the objects they reference. Sets
	// holds the resulting rules for this node's pods.
	Documents Table[policy.Document]
	Sets      Table[*policy.Set]
	// These hold the gateway rows from the cluster's etcd, keyed by their ID's
	// String. Certificates are kept out of tables, which bundles include.
	Gateways         Table[*routing.Gateway]
	GatewayListeners Table[*routing.Listeners]
	GatewayRoutes    Table[*routing.Route]
	Announcements    Table[*routing.Announcement]

	identitiesByLabels statedb.Index[*Row[identity.Identity], string]
	nodesByAddress     statedb.Index[*Row[identity.Node], string]
	nodesByTunnelKey   statedb.Index[*Row[identity.Node], string]
	nodesByPrefix      statedb.Index[*Row[identity.Node], string]
	addressesByNode    statedb.Index[*Row[identity.Address], string]
	servicesByName     statedb.Index[*Row[lb.Service], string]
	servicesByIP       statedb.Index[*Row[lb.Service], string]
	backendsBySlice    statedb.Index[*Row[lb.Backend], string]
	frontendsByService statedb.Index[*Row[lb.Frontend], string]
	routesByService    statedb.Index[*Row[lb.Route], string]
	targetsByNode      statedb.Index[*Row[lb.Target], string]
}

// Peer is a row of the peers table: another cluster whose etcd is watched.
type Peer struct {
	Name string             `json:"name"`
	ID   identity.ClusterID `json:"id"`
	// Joining is true until connectivity is verified in both directions. Until
	// then, the peer's backends get no new connections.
	Joining bool `json:"joining,omitempty"`
	// Aliases maps the peer's CIDRs to the alias CIDRs used in all other
	// tables.
	Aliases identity.Aliases `json:"aliases,omitempty"`
	// Path is empty for the direct path.
	Path identity.Path `json:"path,omitempty"`
}

// Publication is a row of the publications table: a key that this node
// maintains in its cluster's etcd.
type Publication struct {
	Key   string `json:"key"`
	Value string `json:"value"`
	// Leased is true if the key expires with the node's lease. Cluster-wide
	// keys are not leased.
	Leased bool `json:"leased"`
}

// NewTables creates empty tables.
func NewTables() (*Tables, error) {
	t := &Tables{DB: statedb.New()}
	t.identitiesByLabels = stringIndex("labels", false, func(i identity.Identity) string { return i.Cluster + "|" + i.Labels.String() })
	t.nodesByAddress = stringIndex("address", false, func(n identity.Node) string { return n.Address.String() })
	t.nodesByTunnelKey = stringsIndex("tunnel-key", func(n identity.Node) (keys []string) {
		for _, k := range n.TunnelKeys {
			keys = append(keys, k.Key.String())
		}
		return keys
	})
	t.nodesByPrefix = stringsIndex("prefix", routedBits)
	t.addressesByNode = stringIndex("node", false, func(a identity.Address) string { return a.Cluster + "/" + a.Node })
	t.servicesByName = stringIndex("name", false, func(s lb.Service) string { return s.Name.String() })
	t.servicesByIP = stringsIndex("cluster-ip", func(s lb.Service) (ips []string) {
		for _, ip := range s.ClusterIPs {
			ips = append(ips, ip.String())
		}
		return ips
	})
	t.backendsBySlice = stringIndex("slice", false, func(b lb.Backend) string { return sliceKey(b.Cluster, b.Service, b.Slice) })
	t.frontendsByService = stringIndex("service", false, func(f lb.Frontend) string { return f.ServicePort.Service.String() })
	t.routesByService = stringIndex("service", false, func(r lb.Route) string { return r.Port.Service.String() })
	t.targetsByNode = stringIndex("node", false, func(x lb.Target) string { return x.Cluster + "/" + x.Node })

	var err error
	add := func(e error) {
		if err == nil {
			err = e
		}
	}
	add(newTable(t.DB, &t.Nodes, "nodes", func(n identity.Node) string { return n.Cluster + "/" + n.Name }, t.nodesByAddress, t.nodesByTunnelKey, t.nodesByPrefix))
	add(newPackedTable(t.DB, &t.Identities, "identities", func(i identity.Identity) string { return fmt.Sprintf("%08d", i.Number) }, t.identitiesByLabels))
	add(newPackedTable(t.DB, &t.Addresses, "addresses", func(a identity.Address) string { return a.Cluster + "/" + a.Prefix.String() }, t.addressesByNode))
	add(newPackedTable(t.DB, &t.Claims, "claims", claimKey))
	add(newTable(t.DB, &t.Endpoints, "endpoints", func(e identity.Endpoint) string { return e.ID() }))
	add(newPackedTable(t.DB, &t.Services, "services", func(s lb.Service) string { return s.Cluster + "/" + s.Name.String() }, t.servicesByName, t.servicesByIP))
	add(newPackedTable(t.DB, &t.Backends, "backends", BackendKey, t.backendsBySlice))
	add(newPackedTable(t.DB, &t.Frontends, "frontends", FrontendKey, t.frontendsByService))
	add(newPackedTable(t.DB, &t.Targets, "targets", TargetKey, t.targetsByNode))
	add(newTable(t.DB, &t.Routes, "routes", func(r lb.Route) string { return r.Port.String() }, t.routesByService))
	add(newTable(t.DB, &t.RoutedPorts, "routed-ports", func(r lb.RoutedPort) string { return r.Port.String() }))
	add(newTable(t.DB, &t.Liveness, "liveness", func(l identity.Liveness) string { return l.Cluster + "/" + l.Node }))
	add(newTable(t.DB, &t.Reaches, "reaches", func(r identity.Reach) string { return r.Cluster }))
	add(newTable(t.DB, &t.Drains, "drains", func(d identity.Drain) string { return d.Cluster }))
	add(newTable(t.DB, &t.Tunnels, "tunnels", func(x identity.Tunnel) string { return x.Cluster + "/" + x.Node }))
	add(newTable(t.DB, &t.Peers, "peers", func(p Peer) string { return p.Name }))
	add(newTable(t.DB, &t.Publications, "publications", func(p Publication) string { return p.Key }))
	add(newTable(t.DB, &t.Documents, "documents", policy.Document.Key))
	add(newTable(t.DB, &t.Sets, "sets", func(s *policy.Set) string { return fmt.Sprintf("%016x", s.ID) }))
	add(newTable(t.DB, &t.Gateways, "gateways", func(g *routing.Gateway) string { return g.ID.String() }))
	add(newTable(t.DB, &t.GatewayListeners, "gateway-listeners", func(l *routing.Listeners) string { return l.ID.String() }))
	add(newTable(t.DB, &t.GatewayRoutes, "gateway-routes", func(r *routing.Route) string { return r.ID.String() }))
	add(newTable(t.DB, &t.Announcements, "announcements", func(a *routing.Announcement) string { return a.ID.String() }))
	if err != nil {
		return nil, err
	}
	t.Backends.RWTable.(*packedTable[lb.Backend]).digests = true // for PutSlice
	return t, nil
}

// There are as many backends and targets as endpoints in the whole mesh. To save
// indexes, their primary keys begin with what they are looked up by.

// BackendKey returns the primary key of the backends table, which has one row
// per address and slice.
func BackendKey(b lb.Backend) string { return addressPrefix(b) + b.Slice }

// addressPrefix begins the keys of the backends that have a backend's address.
func addressPrefix(b lb.Backend) string {
	return backendsPrefix(b.Service, b.Cluster) + b.Address.String() + "|"
}

// backendsPrefix begins the keys of a service's backends in a cluster; without a cluster those in all.
func backendsPrefix(service lb.Name, cluster string) string {
	if cluster == "" {
		return service.Namespace + "/" + service.Name + "/"
	}
	return service.Namespace + "/" + service.Name + "/" + cluster + "/"
}

// FrontendKey is the primary key of the frontends table.
func FrontendKey(f lb.Frontend) string { return f.FrontendKey.String() }

// TargetKey returns the primary key of the targets table. It includes the
// service, backend address, service port and backend port. The address implies
// the IP family.
func TargetKey(t lb.Target) string {
	key := targetsPrefix(t.Port.Service) + t.Address.String() + "|" + t.Port.Port + "/" + string(t.Port.Protocol) + "|" + strconv.Itoa(int(t.Number))
	if t.Port.NodeLocal {
		key += "|node-local"
	}
	if t.Port.Near != lb.Anywhere {
		key += "|" + string(t.Port.Near)
	}
	return key
}

// targetsPrefix begins the keys of a service's targets.
func targetsPrefix(service lb.Name) string { return service.Namespace + "/" + service.Name + "|" }

// IdentityOf returns the cluster's identity for labels, if the table has it.
func (t *Tables) IdentityOf(txn statedb.ReadTxn, cluster string, labels identity.Labels) (identity.Number, bool) {
	row, _, ok := t.Identities.Get(txn, t.identitiesByLabels.Query(cluster+"|"+labels.String()))
	if !ok {
		return 0, false
	}
	return row.Object.Number, true
}

// NodeAt returns the node with the given underlay address.
func (t *Tables) NodeAt(txn statedb.ReadTxn, address netip.Addr) (identity.NodeName, bool) {
	row, _, ok := t.Nodes.Get(txn, t.nodesByAddress.Query(address.String()))
	if !ok {
		return identity.NodeName{}, false
	}
	return identity.NodeName{Cluster: row.Object.Cluster, Node: row.Object.Name}, true
}

// ServicesNamed lists every cluster's declaration of a service, ordered by cluster name.
func (t *Tables) ServicesNamed(txn statedb.ReadTxn, name lb.Name) []lb.Service {
	return slices.Collect(t.Services.objectsOf(txn, t.servicesByName.Query(name.String()), matchEqual))
}

// ServicesAt iterates over the declarations that have a cluster IP.
func (t *Tables) ServicesAt(txn statedb.ReadTxn, ip netip.Addr) iter.Seq[lb.Service] {
	return t.Services.objectsOf(txn, t.servicesByIP.Query(ip.String()), matchEqual)
}

// BackendsAt lists the rows for b's address from all slices of its service and
// cluster.
func (t *Tables) BackendsAt(txn statedb.ReadTxn, b lb.Backend) []lb.Backend {
	return slices.Collect(t.Backends.objectsOf(txn, t.Backends.ByKey(addressPrefix(b)), matchPrefix))
}

// BackendsOf lists a service's backends in all clusters. Rows with the same
// address are adjacent.
func (t *Tables) BackendsOf(txn statedb.ReadTxn, name lb.Name) []lb.Backend {
	return slices.Collect(t.Backends.objectsOf(txn, t.Backends.ByKey(backendsPrefix(name, "")), matchPrefix))
}

// BackendsFrom lists a service's backends in one cluster.
func (t *Tables) BackendsFrom(txn statedb.ReadTxn, cluster string, name lb.Name) []lb.Backend {
	return slices.Collect(t.Backends.objectsOf(txn, t.Backends.ByKey(backendsPrefix(name, cluster)), matchPrefix))
}

// HasSlice reports whether a slice has any backends.
func (t *Tables) HasSlice(txn statedb.ReadTxn, cluster string, service lb.Name, slice string) bool {
	_, _, ok := t.Backends.Get(txn, t.backendsBySlice.Query(sliceKey(cluster, service, slice)))
	return ok
}

// BackendsIn lists the backends of one slice.
func (t *Tables) BackendsIn(txn statedb.ReadTxn, cluster string, service lb.Name, slice string) []lb.Backend {
	return slices.Collect(t.Backends.objectsOf(txn, t.backendsBySlice.Query(sliceKey(cluster, service, slice)), matchEqual))
}

// FrontendsOf lists the frontends of a service.
func (t *Tables) FrontendsOf(txn statedb.ReadTxn, name lb.Name) []*Row[lb.Frontend] {
	return rows(t.Frontends.List(txn, t.frontendsByService.Query(name.String())))
}

// RoutesOf lists the routes of a service.
func (t *Tables) RoutesOf(txn statedb.ReadTxn, name lb.Name) []*Row[lb.Route] {
	return rows(t.Routes.List(txn, t.routesByService.Query(name.String())))
}

// RoutedPortsOf lists the routed ports of a service.
func (t *Tables) RoutedPortsOf(txn statedb.ReadTxn, name lb.Name) []lb.RoutedPort {
	return objects(t.RoutedPorts.Prefix(txn, t.RoutedPorts.ByKey(name.String()+":")))
}

// TargetsOf lists the targets of a service.
func (t *Tables) TargetsOf(txn statedb.ReadTxn, name lb.Name) []*Row[lb.Target] {
	return rows(t.Targets.Prefix(txn, t.Targets.ByKey(targetsPrefix(name))))
}

// EachTargetOf returns a lazy iterator over a service's targets.
func (t *Tables) EachTargetOf(txn statedb.ReadTxn, name lb.Name) iter.Seq[lb.Target] {
	return t.Targets.objectsOf(txn, t.Targets.ByKey(targetsPrefix(name)), matchPrefix)
}

// TargetsOfBackend lists the targets derived from a backend's address.
func (t *Tables) TargetsOfBackend(txn statedb.ReadTxn, b lb.Backend) []*Row[lb.Target] {
	var out []*Row[lb.Target]
	for row := range t.Targets.Prefix(txn, t.Targets.ByKey(targetsPrefix(b.Service)+b.Address.String()+"|")) {
		if row.Object.Cluster == b.Cluster {
			out = append(out, row)
		}
	}
	return out
}

// TargetsAt lists the targets on a node.
func (t *Tables) TargetsAt(txn statedb.ReadTxn, node identity.NodeName) []*Row[lb.Target] {
	return rows(t.Targets.List(txn, t.targetsByNode.Query(node.String())))
}

// Quarantined reports whether a node's backends must get no new connections.
func (t *Tables) Quarantined(txn statedb.ReadTxn, node identity.NodeName) bool {
	if peer, _, ok := t.Peers.Get(txn, t.Peers.ByKey(node.Cluster)); ok && peer.Object.Joining {
		return true
	}
	row, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(node.String()))
	return ok && row.Object.Quarantined
}

// Drained reports whether a whole cluster is drained.
func (t *Tables) Drained(txn statedb.ReadTxn, cluster string) bool {
	row, _, ok := t.Drains.Get(txn, t.Drains.ByKey(cluster))
	return ok && row.Object.Drained
}

// Put inserts an object as a pending row, unless an equal object exists. It
// reports whether it inserted the row.
func Put[T any](txn statedb.WriteTxn, table Table[T], object T, equal func(a, b T) bool) (bool, error) {
	old, _, ok := table.Get(txn, table.ByKey(table.Key(object)))
	if ok && equal(old.Object, object) {
		return false, nil
	}
	_, _, err := table.Insert(txn, NewRow(object))
	return true, err
}

// Remove deletes the row with the given primary key, if there is one.
func Remove[T any](txn statedb.WriteTxn, table Table[T], key string) error {
	row, _, ok := table.Get(txn, table.ByKey(key))
	if !ok {
		return nil
	}
	_, _, err := table.Delete(txn, row)
	return err
}

func newTable[T any](db *statedb.DB, table *Table[T], name string, key func(T) string, more ...statedb.Index[*Row[T], string]) error {
	table.Key, table.answered = key, new(bell)
	table.key = stringIndex("key", true, key)
	secondary := make([]statedb.Indexer[*Row[T]], len(more))
	for i := range more {
		secondary[i] = more[i]
	}
	var err error
	table.RWTable, err = statedb.NewTableAny(db, name,
		func() []string { return []string{"Key", "Object", "Status"} },
		func(r *Row[T]) []string {
			object, _ := json.Marshal(r.Object)
			return []string{key(r.Object), string(object), string(r.Status().Kind)}
		}, table.key, secondary...)
	return err
}

func stringIndex[T any](name string, unique bool, of func(T) string) statedb.Index[*Row[T], string] {
	return keysIndex(name, unique, func(object T) index.KeySet { return index.NewKeySet(index.String(of(object))) })
}

// stringsIndex finds a row by each of any number of strings.
func stringsIndex[T any](name string, of func(T) []string) statedb.Index[*Row[T], string] {
	return keysIndex(name, false, func(object T) index.KeySet { return index.StringSlice(of(object)) })
}

func keysIndex[T any](name string, unique bool, of func(T) index.KeySet) statedb.Index[*Row[T], string] {
	return statedb.Index[*Row[T], string]{
		Name:       name,
		FromObject: func(r *Row[T]) index.KeySet { return of(r.Object) },
		FromKey:    index.String,
		FromString: index.FromString,
		Unique:     unique,
	}
}

// Equal reports whether a and b are deeply equal.
func Equal[T any](a, b T) bool { return reflect.DeepEqual(a, b) }

func objects[T any](seq func(func(*Row[T], statedb.Revision) bool)) []T {
	var out []T
	for row := range seq {
		out = append(out, row.Object)
	}
	return out
}

func rows[T any](seq func(func(*Row[T], statedb.Revision) bool)) []*Row[T] {
	var out []*Row[T]
	for row := range seq {
		out = append(out, row)
	}
	return out
}

func sliceKey(cluster string, service lb.Name, slice string) string {
	return cluster + "/" + service.String() + "/" + slice
}
