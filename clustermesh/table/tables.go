// Package table holds an agent's desired state in in-memory tables. It defines
// the tables, their keys and each row's reconciliation status. It reads no
// external state, and must not depend on the sources that write rows or the
// reconcilers that apply them.
package table

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strconv"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/internal/clusterlabels"
	"causeway/internal/scope"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/lb/routing"
	"causeway/policy"
)

// Tables is the desired state of an agent.
type Tables struct {
	DB         *statedb.DB
	Nodes      Table[identity.Node]
	Identities Table[identity.Identity]
	Addresses  Table[identity.Address]
	Endpoints  Table[identity.Endpoint]
	Services   Table[lb.Service]
	// Backends holds the backends that count, and Stale the others that slices list.
	// Write them with PutSlice, PutBackend and RemoveBackend. Censuses tells for which
	// nodes a missing address means that a pod is gone.
	Backends Table[lb.Backend]
	Stale    Table[StaleBackend]
	Censuses Table[Census]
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
	// DNSDocuments holds all clusters' host names for global DNS, by etcd key.
	DNSDocuments Table[*globaldns.Document]

	// These query the secondary indexes. They are functions, because importers
	// would compile the methods of a statedb.Index field.
	identitiesByLabels func(string) statedb.Query[*Row[identity.Identity]]
	nodesByAddress     func(string) statedb.Query[*Row[identity.Node]]
	nodesByTunnelKey   func(string) statedb.Query[*Row[identity.Node]]
	nodesBySecondaryIP func(string) statedb.Query[*Row[identity.Node]]
	nodesByPrefix      func(string) statedb.Query[*Row[identity.Node]]
	addressesByNode    func(string) statedb.Query[*Row[identity.Address]]
	forwardersByName   func(string) statedb.Query[*Row[identity.Address]]
	servicesByName     func(string) statedb.Query[*Row[lb.Service]]
	servicesByIP       func(string) statedb.Query[*Row[lb.Service]]
	backendsBySlice    func(string) statedb.Query[*Row[lb.Backend]]
	backendsByIP       func(string) statedb.Query[*Row[lb.Backend]]
	staleByIP          func(string) statedb.Query[*Row[StaleBackend]]
	staleByNode        func(string) statedb.Query[*Row[StaleBackend]]
	staleBySlice       func(string) statedb.Query[*Row[StaleBackend]]
	frontendsByService func(string) statedb.Query[*Row[lb.Frontend]]
	routesByService    func(string) statedb.Query[*Row[lb.Route]]
	routesByGuarded    func(string) statedb.Query[*Row[*routing.Route]]
	targetsByNode      func(string) statedb.Query[*Row[lb.Target]]

	// unjudged has the changes for JudgeBackends. The lock of Addresses guards it.
	unjudged []addressChange

	_ *instantiated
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
	// RealIPs is from the peer's record.
	RealIPs identity.RealIPs `json:"realIPs,omitzero"`
	// Path is empty for the direct path.
	Path identity.Path `json:"path,omitempty"`
	// Scope is what this cluster exports to the peer and imports from it.
	Scope scope.Scope `json:"scope,omitzero"`
	// Labels are those that this cluster has assigned to the peer.
	Labels clusterlabels.ClusterLabels `json:"labels,omitempty"`
	// Limits06 closes the nodes' own servers to the peer's nodes of 0.6.0 too.
	Limits06 bool `json:"-"`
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
	// By default, every transaction updates expvar metrics that nothing reads.
	t := &Tables{DB: statedb.New(statedb.WithMetrics(&statedb.NopMetrics{}))}
	identitiesByLabels := stringIndex("labels", false, func(i identity.Identity) string {
		return i.Cluster + "|" + i.Labels.String()
	})
	nodesByAddress := stringIndex("address", false, func(n identity.Node) string { return n.Address.String() })
	nodesByTunnelKey := stringsIndex("tunnel-key", func(n identity.Node) (keys []string) {
		for _, k := range n.TunnelKeys {
			keys = append(keys, k.Key.String())
		}
		return keys
	})
	nodesBySecondaryIP := stringsIndex("secondary-ip", secondaryIPKeys)
	nodesByPrefix := stringsIndex("prefix", routedBits)
	addressesByNode := stringIndex("node", false, func(a identity.Address) string { return a.Cluster + "/" + a.Node })
	forwardersByName := stringsIndex("forwarder", forwarderKeys)
	servicesByName := stringIndex("name", false, func(s lb.Service) string { return s.Name.String() })
	servicesByIP := stringsIndex("cluster-ip", func(s lb.Service) (ips []string) {
		for _, ip := range s.ClusterIPs {
			ips = append(ips, ip.String())
		}
		return ips
	})
	backendsBySlice := stringIndex("slice", false, func(b lb.Backend) string {
		return sliceKey(b.Cluster, b.Service, b.Slice)
	})
	backendsByIP := stringsIndex("ip", podIPKeys)
	staleByIP := stringsIndex("ip", func(s StaleBackend) []string { return podIPKeys(s.Backend) })
	staleByNode := stringIndex("node", false, func(s StaleBackend) string { return s.Cluster + "/" + s.Node })
	staleBySlice := stringIndex("slice", false, func(s StaleBackend) string {
		return sliceKey(s.Cluster, s.Service, s.Slice)
	})
	frontendsByService := stringIndex("service", false, func(f lb.Frontend) string {
		return f.ServicePort.Service.String()
	})
	routesByService := stringIndex("service", false, func(r lb.Route) string { return r.Port.Service.String() })
	targetsByNode := stringIndex("node", false, func(x lb.Target) string { return x.Cluster + "/" + x.Node })
	routesByGuarded := stringsIndex("guarded", func(r *routing.Route) (names []string) {
		for _, name := range r.GuardedServices() {
			names = append(names, name.String())
		}
		return names
	})

	t.identitiesByLabels = identitiesByLabels.Query
	t.nodesByAddress = nodesByAddress.Query
	t.nodesByTunnelKey = nodesByTunnelKey.Query
	t.nodesBySecondaryIP = nodesBySecondaryIP.Query
	t.nodesByPrefix = nodesByPrefix.Query
	t.addressesByNode = addressesByNode.Query
	t.forwardersByName = forwardersByName.Query
	t.servicesByName = servicesByName.Query
	t.servicesByIP = servicesByIP.Query
	t.backendsBySlice = backendsBySlice.Query
	t.backendsByIP = backendsByIP.Query
	t.staleByIP = staleByIP.Query
	t.staleByNode = staleByNode.Query
	t.staleBySlice = staleBySlice.Query
	t.frontendsByService = frontendsByService.Query
	t.routesByService = routesByService.Query
	t.routesByGuarded = routesByGuarded.Query
	t.targetsByNode = targetsByNode.Query

	var err error
	add := func(e error) {
		if err == nil {
			err = e
		}
	}
	add(newTable(t.DB, &t.Nodes, "nodes", func(n identity.Node) string { return n.Cluster + "/" + n.Name },
		nodesByAddress, nodesByTunnelKey, nodesByPrefix, nodesBySecondaryIP))
	add(newPackedTable(t.DB, &t.Identities, "identities",
		func(i identity.Identity) string { return fmt.Sprintf("%08d", i.Number) }, identitiesByLabels))
	add(newPackedTable(t.DB, &t.Addresses, "addresses", addressKey, addressesByNode, forwardersByName))
	add(newPackedTable(t.DB, &t.Claims, "claims", claimKey))
	add(newTable(t.DB, &t.Endpoints, "endpoints", func(e identity.Endpoint) string { return e.ID() }))
	add(newPackedTable(t.DB, &t.Services, "services",
		func(s lb.Service) string { return s.Cluster + "/" + s.Name.String() }, servicesByName, servicesByIP))
	add(newPackedTable(t.DB, &t.Backends, "backends", BackendKey, backendsBySlice, backendsByIP))
	add(newPackedTable(t.DB, &t.Stale, "stale-backends", func(s StaleBackend) string { return BackendKey(s.Backend) },
		staleByIP, staleByNode, staleBySlice))
	add(newTable(t.DB, &t.Censuses, "censuses", func(c Census) string { return c.NodeName.String() }))
	add(newPackedTable(t.DB, &t.Frontends, "frontends", FrontendKey, frontendsByService))
	add(newPackedTable(t.DB, &t.Targets, "targets", TargetKey, targetsByNode))
	add(newTable(t.DB, &t.Routes, "routes", func(r lb.Route) string { return r.Port.String() }, routesByService))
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
	add(newTable(t.DB, &t.GatewayListeners, "gateway-listeners", func(l *routing.Listeners) string {
		return l.ID.String()
	}))
	add(newTable(t.DB, &t.GatewayRoutes, "gateway-routes", func(r *routing.Route) string { return r.ID.String() },
		routesByGuarded))
	add(newTable(t.DB, &t.Announcements, "announcements", func(a *routing.Announcement) string {
		return a.ID.String()
	}))
	add(newTable(t.DB, &t.DNSDocuments, "dns-documents", (*globaldns.Document).Key))
	if err != nil {
		return nil, err
	}
	t.Backends.RWTable.(*packedTable[lb.Backend]).digest = backendDigest // for PutSlice
	t.Addresses.RWTable.(*packedTable[identity.Address]).observe = t.noteAddress
	return t, nil
}

// Keys are built on the stack, because a full sync needs several per endpoint.
const keyBuffer = 192

func addressKey(a identity.Address) string {
	return string(a.Prefix.AppendTo(join(make([]byte, 0, keyBuffer), a.Cluster, "/")))
}

func join(key []byte, parts ...string) []byte {
	for _, part := range parts {
		key = append(key, part...)
	}
	return key
}

// There are as many backends and targets as endpoints in the whole mesh. To
// save indexes, their primary keys begin with the fields used for lookups.

// BackendKey returns the primary key of the backends table, which has one row
// per address and slice.
func BackendKey(b lb.Backend) string {
	key := join(make([]byte, 0, keyBuffer), b.Service.Namespace, "/", b.Service.Name, "/", b.Cluster, "/")
	return string(join(b.Address.AppendTo(key), "|", b.Slice))
}

// addressPrefix returns the key prefix of the backends with b's address.
func addressPrefix(b lb.Backend) string {
	b.Slice = ""
	return BackendKey(b)
}

// backendsPrefix returns the key prefix of a service's backends in a cluster,
// or in all clusters if cluster is empty.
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
	key := join(make([]byte, 0, keyBuffer), t.Port.Service.Namespace, "/", t.Port.Service.Name, "|")
	key = join(t.Address.AppendTo(key), "|", t.Port.Port, "/", string(t.Port.Protocol), "|")
	key = strconv.AppendUint(key, uint64(t.Number), 10)
	if t.Port.NodeLocal {
		key = join(key, "|node-local")
	}
	if t.Port.Near != lb.Anywhere {
		key = join(key, "|", string(t.Port.Near))
	}
	return string(key)
}

// targetsPrefix returns the key prefix of a service's targets.
func targetsPrefix(service lb.Name) string { return service.Namespace + "/" + service.Name + "|" }

// IdentityOf returns the cluster's identity for labels, if the table has it.
func (t *Tables) IdentityOf(txn statedb.ReadTxn, cluster string, labels identity.Labels) (identity.Number, bool) {
	row, _, ok := t.Identities.Get(txn, t.identitiesByLabels(cluster+"|"+labels.String()))
	if !ok {
		return 0, false
	}
	return row.Object.Number, true
}

// NodeAt returns the node with the given underlay address.
func (t *Tables) NodeAt(txn statedb.ReadTxn, address netip.Addr) (identity.NodeName, bool) {
	row, _, ok := t.Nodes.Get(txn, t.nodesByAddress(address.String()))
	if !ok {
		return identity.NodeName{}, false
	}
	return identity.NodeName{Cluster: row.Object.Cluster, Node: row.Object.Name}, true
}

// ServicesNamed lists every cluster's declaration of a service, ordered by
// cluster name.
func (t *Tables) ServicesNamed(txn statedb.ReadTxn, name lb.Name) []lb.Service {
	return slices.Collect(t.Services.objectsOf(txn, t.servicesByName(name.String()), matchEqual))
}

// ServicesAt iterates over the declarations that have a cluster IP.
func (t *Tables) ServicesAt(txn statedb.ReadTxn, ip netip.Addr) iter.Seq[lb.Service] {
	return t.Services.objectsOf(txn, t.servicesByIP(ip.String()), matchEqual)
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

// EachBackendFrom is BackendsFrom as a lazy iterator.
func (t *Tables) EachBackendFrom(txn statedb.ReadTxn, cluster string, name lb.Name) iter.Seq[lb.Backend] {
	return t.Backends.objectsOf(txn, t.Backends.ByKey(backendsPrefix(name, cluster)), matchPrefix)
}

// HasSlice reports whether a slice has any backends.
func (t *Tables) HasSlice(txn statedb.ReadTxn, cluster string, service lb.Name, slice string) bool {
	_, _, ok := t.Backends.Get(txn, t.backendsBySlice(sliceKey(cluster, service, slice)))
	return ok
}

// BackendsIn lists the backends of one slice.
func (t *Tables) BackendsIn(txn statedb.ReadTxn, cluster string, service lb.Name, slice string) []lb.Backend {
	return slices.Collect(t.Backends.objectsOf(txn, t.backendsBySlice(sliceKey(cluster, service, slice)), matchEqual))
}

// FrontendsOf lists the frontends of a service.
func (t *Tables) FrontendsOf(txn statedb.ReadTxn, name lb.Name) []*Row[lb.Frontend] {
	return rows(t.Frontends.List(txn, t.frontendsByService(name.String())))
}

// RoutesOf lists the routes of a service.
func (t *Tables) RoutesOf(txn statedb.ReadTxn, name lb.Name) []*Row[lb.Route] {
	return rows(t.Routes.List(txn, t.routesByService(name.String())))
}

// RoutedPortsOf lists the routed ports of a service.
func (t *Tables) RoutedPortsOf(txn statedb.ReadTxn, name lb.Name) []lb.RoutedPort {
	return objects(t.RoutedPorts.Prefix(txn, t.RoutedPorts.ByKey(name.String()+":")))
}

// TargetsOf lists the targets of a service.
func (t *Tables) TargetsOf(txn statedb.ReadTxn, name lb.Name) []*Row[lb.Target] {
	return rows(t.Targets.Prefix(txn, t.Targets.ByKey(targetsPrefix(name))))
}

// EachTargetRowOf is TargetsOf as a lazy iterator.
func (t *Tables) EachTargetRowOf(txn statedb.ReadTxn, name lb.Name) iter.Seq2[*Row[lb.Target], statedb.Revision] {
	return t.Targets.Prefix(txn, t.Targets.ByKey(targetsPrefix(name)))
}

// EachTargetOf returns a lazy iterator over a service's targets.
func (t *Tables) EachTargetOf(txn statedb.ReadTxn, name lb.Name) iter.Seq[lb.Target] {
	return t.Targets.objectsOf(txn, t.Targets.ByKey(targetsPrefix(name)), matchPrefix)
}

// QuarantinedTargets iterates over the quarantined targets, and does not decode
// the others.
func (t *Tables) QuarantinedTargets(txn statedb.ReadTxn) iter.Seq[lb.Target] {
	return t.Targets.RWTable.(*packedTable[lb.Target]).objectsWith(txn, "Quarantined")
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
	return rows(t.Targets.List(txn, t.targetsByNode(node.String())))
}

// AddressRowsAt lists the addresses on a node.
func (t *Tables) AddressRowsAt(txn statedb.ReadTxn, node identity.NodeName) []*Row[identity.Address] {
	return rows(t.Addresses.List(txn, t.addressesByNode(node.String())))
}

// HasTargetsAt reports whether a node has any target.
func (t *Tables) HasTargetsAt(txn statedb.ReadTxn, node identity.NodeName) bool {
	for range t.Targets.List(txn, t.targetsByNode(node.String())) {
		return true
	}
	return false
}

// Quarantined reports whether a node's backends must get no new connections from
// this node.
func (t *Tables) Quarantined(txn statedb.ReadTxn, node identity.NodeName) bool {
	row, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(node.String()))
	return (ok && row.Object.Quarantined) || t.joining(txn, node.Cluster)
}

// QuarantinedByGossip is Quarantined for the cluster as a whole. It ignores this
// node's own paths.
func (t *Tables) QuarantinedByGossip(txn statedb.ReadTxn, node identity.NodeName) bool {
	row, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(node.String()))
	return (ok && row.Object.QuarantinedByGossip()) || t.joining(txn, node.Cluster)
}

func (t *Tables) joining(txn statedb.ReadTxn, cluster string) bool {
	peer, _, ok := t.Peers.Get(txn, t.Peers.ByKey(cluster))
	return ok && peer.Object.Joining
}

// Drained reports whether a whole cluster is drained.
func (t *Tables) Drained(txn statedb.ReadTxn, cluster string) bool {
	row, _, ok := t.Drains.Get(txn, t.Drains.ByKey(cluster))
	return ok && row.Object.Drained
}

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
	return cluster + "/" + service.Namespace + "/" + service.Name + "/" + slice
}
