package server

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/services"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/tunnel/vxlan"
)

// maxPendingTime is how long a row may stay pending before it is reported as a
// problem.
const maxPendingTime = 20 * time.Second

func (s *Server) read() statedb.ReadTxn { return s.Tables.DB.ReadTxn() }

func (s *Server) status() (api.Status, []<-chan struct{}, error) {
	txn := s.read()
	overview := s.Gossip.Overview()
	out := api.Status{
		Problems: []string{}, Version: s.Version, Behind: s.nodesBehind(txn),
		Cluster: s.Node.Cluster, ClusterID: s.Node.ClusterID, Node: s.Node.Name,
		Address: s.Node.Address.String(), PodCIDR: joinCommas(s.Node.PodCIDRs), Started: s.started,
		Datapath: api.Datapath{
			Attach: s.Datapath.Attach(), Device: cmp.Or(s.Device, vxlan.DefaultName), PodMTU: s.Node.MTU,
		},
		Gossip: s.membersOf(overview),
		Tables: map[string]api.Table{},
	}
	out.AddProblems(api.ProblemUnsupported, unsupportedNodes(txn, s.Tables)...)
	s.addUnreachable(&out, overview)
	if self, ok := s.Tables.KnownNodes(txn).ByName(s.Node.NodeName()); ok && self.Numbered() {
		out.NodeNumber, out.PodRanges = self.Number, self.Ranges.RealRanges()
	}
	out.Kubernetes, out.Exporter = s.Kubernetes(), s.Exporter()
	if s.Credentials != nil {
		out.Credentials = s.Credentials()
	}
	if s.WorkloadIdentity != nil {
		if w := s.WorkloadIdentity(); w != nil {
			out.Federated = w.Federated
		}
	}
	if s.PolicyMode != nil {
		out.PolicyMode = s.PolicyMode()
	}
	if s.FormerPeers != nil {
		out.FormerPeers = s.FormerPeers()
	}
	if s.Handover != nil {
		out.Migration = s.Handover.Stage()
	}
	if s.Routing != nil {
		out.Routing, _ = s.Routing()
	}
	if s.BigTCP != nil {
		out.BigTCP = s.BigTCP()
	}
	if s.Announcements != nil {
		out.Announcements = s.Announcements()
	}
	drops, err := s.Datapath.Drops()
	if err != nil {
		out.AddProblems(api.ProblemDatapath, "cannot read the drop counters: "+err.Error())
	}
	for _, d := range drops {
		if d.Reason != datapath.DropIPv6LinkLocal { // normal traffic when a link comes up
			out.Datapath.Drops += d.Packets
		}
	}
	for _, c := range s.Channels.All() {
		state, problems := c.State(s.Refusals, s.started)
		out.Stores = append(out.Stores, state)
		if !c.Local {
			problems = state.Findings // the rest are reported as the peer's problems
		}
		for _, message := range problems {
			problem := api.Problem{ID: api.ProblemEtcd, Message: message, Cluster: c.Cluster}
			if !state.Connected && !slices.Contains(state.Findings, message) {
				problem.Since = state.LastContact
			}
			out.AddCoded(problem)
		}
	}
	out.Transit = s.transit()
	out.Peers = s.withStateAges(withTransit(s.Peers.List(), out.Transit))
	addTransitProblems(&out)
	for _, p := range out.Peers {
		if p.State == string(records.Left) {
			continue // listed, but not a problem: the operator should disconnect it here too
		}
		for _, why := range p.Why {
			why = briefly(&out, p, why)
			out.AddCoded(api.Problem{
				ID: api.ProblemPeer, Message: fmt.Sprintf("peer %s is %s: %s", p.Name, p.State, why),
				Cluster: p.Name, Since: p.StateSince,
			})
		}
	}
	s.addMaps(&out)
	s.addResources(&out)
	if s.Companions != nil {
		out.Companions = s.Companions()
	}
	out.AddProblems(api.ProblemNotApplied, s.countTables(txn, out.Tables)...)
	encryption := s.Encryption.State(txn)
	out.Encryption = api.EncryptionSummary{
		Mode: encryption.Mode, Nodes: map[identity.TunnelMode]int{}, Rotating: encryption.Rotation != nil,
	}
	for _, d := range encryption.Devices {
		out.Encryption.Kind = d.Kind
	}
	for _, n := range encryption.Nodes {
		out.Encryption.Nodes[n.Mode]++
	}
	out.AddProblems(api.ProblemEncryption, encryption.Problems...)
	var l7Problems []string
	out.L7, l7Problems = s.L7.Summary()
	out.AddProblems(api.ProblemL7Proxy, l7Problems...)
	for _, message := range s.L7.Failovers() {
		out.AddDegraded(api.ProblemClusterFailing, message)
	}
	s.componentProblems(&out)
	addGossipSubjects(out.ProblemDetails, overview.Subjects)
	if s.DNSDelegation != nil {
		s.DNSDelegation.AddTo(&out)
	}
	s.addEtcdMembers(&out)
	if s.HostServices != nil {
		for _, message := range s.HostServices.Problems() {
			out.AddDegraded(api.ProblemHostService, message)
		}
	}
	out.AddCoded(failOpenProblems(txn, s.Tables)...)
	out.AddProblems(api.ProblemIPFamily, ipFamilyProblems(txn, s.Tables, s.Node.Cluster)...)
	entries := 0
	for _, r := range s.Refusals.List() {
		out.Refusals = append(out.Refusals, api.Refusal{
			Cluster: r.Cluster, Key: r.Key, Reason: r.Reason, Count: r.Count, Last: r.Last,
		})
		if r.Key != services.RefusedApply { // a rejected apply changed nothing in the mesh
			entries++
		}
	}
	if entries > 0 {
		out.AddProblems(api.ProblemRejected, fmt.Sprintf("%d entries were rejected: see clustermesh status --verbose",
			entries))
	}
	for row := range s.Tables.Drains.All(txn) {
		if row.Object.Drained {
			out.Drained = append(out.Drained, row.Object)
		}
	}
	out.OK = len(out.Problems) == 0
	addDegraded(&out)
	if s.Limitations != nil {
		for _, p := range s.Limitations() {
			out.AddLimitation(p, s.Acknowledged)
		}
	}
	addServiceMistakes(&s.Rooms, txn, &out)
	showImports(s.Tables, txn, &out)
	s.addTroubledServices(&out)
	s.problemAges.date(out.ProblemDetails, time.Now())
	return out, nil, nil
}

// addEtcdMembers adds the controller's view of the local etcd. It is newer than this
// agent's, and knows why a member is missing.
func (s *Server) addEtcdMembers(out *api.Status) {
	if s.EtcdMembers == nil {
		return
	}
	problems, changes := s.EtcdMembers()
	out.AddProblems(api.ProblemEtcd, problems...)
	for _, change := range changes {
		out.AddDegraded(api.ProblemEtcdMember, fmt.Sprintf("etcd of cluster %s: %s", out.Cluster, change))
	}
	for i := range out.Stores {
		if out.Stores[i].Local && len(changes) > 0 {
			out.Stores[i].Degraded = ""
		}
	}
}

// componentProblems adds the problems that components have registered.
func (s *Server) componentProblems(out *api.Status) {
	for _, problems := range s.CodedProblems {
		out.AddCoded(problems()...)
	}
	if s.ProblemsByID != nil {
		for id, message := range s.ProblemsByID {
			out.AddProblems(cmp.Or(id, api.ProblemOther), message)
		}
	}
	for _, impairment := range s.Impairments {
		id, messages := impairment()
		for _, message := range messages {
			if slices.Contains(api.Limitations(), id) {
				out.AddLimitation(api.Problem{ID: id, Message: message}, s.Acknowledged)
			} else {
				out.AddDegraded(id, message)
			}
		}
	}
}

// countTables counts the tables' rows, and describes those that are stuck or have
// failed.
func (s *Server) countTables(txn statedb.ReadTxn, into map[string]api.Table) []string {
	t := s.Tables
	var problems []string
	problems = append(problems, countRows(txn, t.Nodes, into, false)...)
	problems = append(problems, countRows(txn, t.Tunnels, into, true)...)
	problems = append(problems, countRows(txn, t.Identities, into, false)...)
	problems = append(problems, countRows(txn, t.Addresses, into, true)...)
	problems = append(problems, countRows(txn, t.Endpoints, into, true)...)
	problems = append(problems, countRows(txn, t.Services, into, false)...)
	problems = append(problems, countRows(txn, t.Backends, into, false)...)
	problems = append(problems, countRows(txn, t.Frontends, into, true)...)
	problems = append(problems, countRows(txn, t.Targets, into, true)...)
	problems = append(problems, countRows(txn, t.Routes, into, false)...)
	problems = append(problems, countRows(txn, t.RoutedPorts, into, false)...)
	problems = append(problems, countRows(txn, t.Gateways, into, false)...)
	problems = append(problems, countRows(txn, t.GatewayListeners, into, false)...)
	problems = append(problems, countRows(txn, t.GatewayRoutes, into, false)...)
	problems = append(problems, countRows(txn, t.Liveness, into, false)...)
	problems = append(problems, countRows(txn, t.Reaches, into, false)...)
	problems = append(problems, countRows(txn, t.Peers, into, false)...)
	problems = append(problems, countRows(txn, t.Publications, into, true)...)
	return problems
}

// countRows counts one table's rows. Only a table with a target has pending or
// failed rows.
func countRows[T any](txn statedb.ReadTxn, rows table.Table[T], into map[string]api.Table, target bool) []string {
	count := api.Table{Rows: rows.NumObjects(txn)}
	into[rows.Name()] = count
	if !target {
		return nil
	}
	var first, stuck string
	for row := range rows.Unapplied(txn) {
		switch status := row.Status(); status.Kind {
		case table.Pending:
			count.Pending++
			if stuck == "" && time.Since(status.At) > maxPendingTime {
				stuck = rows.Key(row.Object)
			}
		case table.Failed:
			count.Errors++
			if first == "" {
				first = rows.Key(row.Object) + ": " + status.Error
			}
		}
	}
	into[rows.Name()] = count
	var problems []string
	if stuck != "" {
		problems = append(problems, fmt.Sprintf("%d of %d %s are waiting to be applied, %s for more than %s",
			count.Pending, count.Rows, rows.Name(), stuck, maxPendingTime))
	}
	if count.Errors == 0 {
		return problems
	}
	return append(problems, fmt.Sprintf("%d of %d %s could not be applied, including %s",
		count.Errors, count.Rows, rows.Name(), first))
}

// failOpenProblems describes the services that fail open because all their backends
// would be quarantined.
func failOpenProblems(txn statedb.ReadTxn, tables *table.Tables) (problems []api.Problem) {
	out := map[lb.PortKey]int{}
	clusters := map[lb.PortKey]string{}
	for t := range tables.QuarantinedTargets(txn) {
		// The problem follows from a cluster's outage only if all backends are on its failed nodes.
		cluster := t.Cluster
		node, _, known := tables.Liveness.Get(txn, tables.Liveness.ByKey(t.Cluster+"/"+t.Node))
		if (known && node.Object.Draining) || (out[t.Port] > 0 && clusters[t.Port] != cluster) {
			cluster = ""
		}
		out[t.Port]++
		clusters[t.Port] = cluster
	}
	for port, n := range out {
		if countTargets(txn, tables, port, n+1) == n {
			problems = append(problems, api.Problem{ID: api.ProblemFailOpen, Cluster: clusters[port], Message: fmt.Sprintf(
				"service %s: all %d backends are on unresponsive or drained nodes, so all of them stay in service",
				port, n)})
		}
	}
	slices.SortFunc(problems, func(a, b api.Problem) int { return cmp.Compare(a.Message, b.Message) })
	return problems
}

// countTargets counts a port's targets, up to limit.
func countTargets(txn statedb.ReadTxn, tables *table.Tables, port lb.PortKey, limit int) (n int) {
	for t := range tables.EachTargetOf(txn, port.Service) {
		if t.Port == port {
			n++
			if n == limit {
				break
			}
		}
	}
	return n
}

// ipFamilyProblems describes the local services' addresses that have no backend in
// their IP family, although the other family has some. Connections to them are
// refused while the service looks healthy. Other clusters report their own
// addresses.
func ipFamilyProblems(txn statedb.ReadTxn, tables *table.Tables, cluster string) (problems []string) {
	for f := range tables.Frontends.Objects(txn) {
		if f.Cluster != cluster || f.Outside || f.Redirect || countTargets(txn, tables, f.ServicePort, 1) > 0 {
			continue
		}
		other := f.ServicePort
		other.Family = lb.IPv4
		if f.ServicePort.Family == lb.IPv4 {
			other.Family = lb.IPv6
		}
		if n := countTargets(txn, tables, other, math.MaxInt); n > 0 {
			problems = append(problems, fmt.Sprintf(
				"service %s: connections to %s are refused because none of its %d backends has an %s address",
				f.ServicePort.Service, f.FrontendKey, n, f.ServicePort.Family))
		}
	}
	slices.Sort(problems)
	return problems
}

func rowStatus(s table.Status) api.RowStatus {
	return api.RowStatus{Kind: string(s.Kind), Error: s.Error, At: s.At}
}

// collect converts a table's rows to their API form.
func collect[T, A any](
	rows table.Table[T], txn statedb.ReadTxn, convert func(*table.Row[T]) A,
) ([]A, []<-chan struct{}, error) {
	answers := rows.Answers()
	all, changed := rows.AllWatch(txn)
	out := []A{}
	for row := range all {
		out = append(out, convert(row))
	}
	return out, []<-chan struct{}{answers, changed}, nil
}

func (s *Server) nodes() ([]api.Node, []<-chan struct{}, error) {
	txn := s.read()
	nodes, watches, err := collect(s.Tables.Nodes, txn, func(r *table.Row[identity.Node]) api.Node {
		n := api.Node{Node: r.Object, Status: rowStatus(r.Status()), Lost: howLost(txn, s.Tables, r.Object.NodeName())}
		if t, _, ok := s.Tables.Tunnels.Get(txn, s.Tables.Tunnels.ByKey(r.Object.NodeName().String())); ok {
			n.Status = rowStatus(t.Status())
		}
		return n
	})

	_, livenessChanged := s.Tables.Liveness.AllWatch(txn)
	_, reachChanged := s.Tables.Reaches.AllWatch(txn)
	watches = append(watches, livenessChanged, reachChanged)

	if s.Routing != nil {
		routing, changed := s.Routing()
		watches = append(watches, changed)
		for i := range nodes {
			if n := &nodes[i]; n.Cluster == s.Node.Cluster {
				n.Routing = routing.To(n.Name)
			}
		}
	}
	return nodes, watches, err
}

func (s *Server) endpoints() ([]api.Endpoint, []<-chan struct{}, error) {
	return collect(s.Tables.Endpoints, s.read(), func(r *table.Row[identity.Endpoint]) api.Endpoint {
		return api.Endpoint{Endpoint: r.Object, Status: rowStatus(r.Status())}
	})
}

func (s *Server) identities() ([]api.Identity, []<-chan struct{}, error) {
	return collect(s.Tables.Identities, s.read(), func(r *table.Row[identity.Identity]) api.Identity {
		return api.Identity{Identity: r.Object}
	})
}

func (s *Server) addresses() ([]api.Address, []<-chan struct{}, error) {
	txn := s.read()
	return collect(s.Tables.Addresses, txn, func(r *table.Row[identity.Address]) api.Address {
		a := api.Address{Address: r.Object, Status: rowStatus(r.Status())}
		real := s.Tables.RealAddress(txn, a.Cluster, a.Prefix.Addr())
		switch {
		case !a.Prefix.IsSingleIP(): // a pod CIDR may begin with its node's stand-in
			real = s.Tables.RealPodAddress(txn, a.Cluster, a.Prefix.Addr())
		case a.Identity == identity.RemoteNode && a.Cluster != s.Node.Cluster && a.Prefix.Addr() != a.NodeAddress:
			real = a.NodeAddress // see Node.AddressAliases
		}
		if real.IsValid() {
			a.Real = netip.PrefixFrom(real, a.Prefix.Bits())
		}
		return a
	})
}

// namePods sets the pods of a Service's backends.
func (s *Server) namePods(service *api.Service) {
	txn := s.read()
	rows := s.Tables.Addresses
	for i, b := range service.Backends {
		key := rows.Key(identity.Address{Cluster: b.Cluster, Prefix: netip.PrefixFrom(b.Address, b.Address.BitLen())})
		if row, _, ok := rows.Get(txn, rows.ByKey(key)); ok {
			if pod, ok := strings.CutPrefix(row.Object.Endpoint, service.Name.Namespace+"/"); ok {
				service.Backends[i].Pod = pod
			}
		}
	}
}

func (s *Server) services() ([]api.Service, []<-chan struct{}, error) {
	applied := []<-chan struct{}{s.Tables.Frontends.Answers(), s.Tables.Targets.Answers()}
	txn := s.read()
	declared, c1 := s.Tables.Services.AllWatch(txn)
	frontends, c2 := s.Tables.Frontends.AllWatch(txn)
	targets, c3 := s.Tables.Targets.AllWatch(txn)
	routes, c4 := s.Tables.Routes.AllWatch(txn)
	byName := map[lb.Name]*api.Service{}
	at := func(name lb.Name) *api.Service {
		if byName[name] == nil {
			byName[name] = &api.Service{
				Name: name, Declared: []lb.Service{}, Frontends: []api.Frontend{}, Backends: []api.Backend{},
			}
		}
		return byName[name]
	}
	for row := range declared {
		service := at(row.Object.Name)
		service.Declared = append(service.Declared, row.Object)
	}
	for row := range frontends {
		service := at(row.Object.ServicePort.Service)
		real := s.Tables.RealPodAddress(txn, row.Object.Cluster, row.Object.Address)
		service.Frontends = append(service.Frontends, api.Frontend{
			Frontend: row.Object, Real: real, Status: rowStatus(row.Status()),
			MaglevFull: row.Object.Maglev && s.LacksMaglev != nil && s.LacksMaglev(row.Object.ServicePort),
		})
	}
	for row := range targets {
		service := at(row.Object.Port.Service)
		service.Backends = append(service.Backends, api.Backend{Target: row.Object, Status: rowStatus(row.Status())})
	}
	for row := range routes {
		service := at(row.Object.Port.Service)
		service.Routes = append(service.Routes, row.Object)
	}
	out := make([]api.Service, 0, len(byName))
	for name, service := range byName {
		if len(service.Backends) == 0 {
			for _, t := range s.delegatedTargets(txn, name) {
				service.Backends = append(service.Backends, api.Backend{Target: t, Status: api.RowStatus{Kind: delegatedKind}})
			}
		}
		service.Withheld = table.Withheld(s.Tables, txn, s.Node.Cluster, service.Declared)
		service.Stale = s.staleBackends(txn, name)
		service.Import = lb.ImportName(service.Declared)
		out = append(out, *service)
	}
	addImportProblems(&s.Rooms, out)
	addMismatches(&s.Rooms, txn, out)
	addMistakes(&s.Rooms, txn, out)
	_, staleChanged := s.Tables.Stale.AllWatch(txn)
	applied = append(applied, staleChanged)
	if s.Node.Chained {
		_, changed := s.Tables.Backends.AllWatch(txn)
		applied = append(applied, changed)
	}
	slices.SortFunc(out, func(a, b api.Service) int { return cmp.Compare(a.Name.String(), b.Name.String()) })
	return out, append(applied, c1, c2, c3, c4, addShares(s.L7, s.Tables, out)), nil
}

// joinCommas formats addresses or prefixes as a comma-separated list.
func joinCommas[T fmt.Stringer](list []T) string {
	texts := make([]string, len(list))
	for i, v := range list {
		texts[i] = v.String()
	}
	return strings.Join(texts, ", ")
}
