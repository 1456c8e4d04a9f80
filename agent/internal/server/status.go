package server

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/tunnel/vxlan"
)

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
		Gossip:      s.membersOf(overview),
		Unreachable: s.unreachable(overview),
	}
	if s.PathCheck != nil {
		out.PathCheck = s.PathCheck()
	}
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
	if s.HandoverStage != nil {
		out.Migration = s.HandoverStage()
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
	if s.MapUsage != nil {
		out.Maps = s.MapUsage()
	}
	if s.Companions != nil {
		out.Companions = s.Companions()
	}
	for row := range s.Tables.Drains.All(txn) {
		if row.Object.Drained {
			out.Drained = append(out.Drained, row.Object)
		}
	}
	out.Transit = s.transit()
	out.Peers = s.withStateAges(withTransit(s.Peers.List(), out.Transit))

	// The checks come last, because some of them judge the state above.
	s.Problems.Report(&out)
	showImports(s.Tables, txn, &out)
	s.addTroubledServices(&out)
	return out, nil, nil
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
	addImportProblems(&s.Sources, out)
	addMismatches(&s.Sources, txn, out)
	addMistakes(&s.Sources, txn, out)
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
