package server

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/cilium/statedb"

	"causeway/agent/internal/sections"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/observe/api"
)

func (s *Server) read() statedb.ReadTxn { return s.Tables.DB.ReadTxn() }

func (s *Server) status() (api.Status, []<-chan struct{}, error) { return *s.Status(true), nil, nil }

// Status returns the node's status. With refresh, it first asks the peers and the API server
// for their reports.
func (s *Server) Status(refresh bool) *api.Status {
	if refresh {
		s.Sections.Refresh()
	}

	txn := s.read()
	out := api.Status{
		Problems: []string{}, Version: s.Version, Behind: s.nodesBehind(txn),
		Cluster: s.Node.Cluster, ClusterID: s.Node.ClusterID, Node: s.Node.Name,
		Address: s.Node.Address.String(), PodCIDR: joinCommas(s.Node.PodCIDRs), Started: s.started(),
		Datapath: api.Datapath{PodMTU: s.Node.MTU},
	}
	if self, ok := s.Tables.KnownNodes(txn).ByName(s.Node.NodeName()); ok && self.Numbered() {
		out.NodeNumber = self.Number
		out.PodRanges = self.Ranges.RealRanges()
	}
	for row := range s.Tables.Drains.All(txn) {
		if row.Object.Drained {
			out.Drained = append(out.Drained, row.Object)
		}
	}
	s.Sections.FillStatus(&out)

	// The checks come last, because some of them judge the state above.
	s.Problems.Report(&out)
	showImports(s.Tables, txn, &out)
	return &out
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
		n := api.Node{Node: r.Object, Status: sections.RowStatus(r.Status()), Lost: howLost(txn, s.Tables, r.Object.NodeName())}
		if t, _, ok := s.Tables.Tunnels.Get(txn, s.Tables.Tunnels.ByKey(r.Object.NodeName().String())); ok {
			n.Status = sections.RowStatus(t.Status())
		}
		return n
	})

	_, livenessChanged := s.Tables.Liveness.AllWatch(txn)
	_, reachChanged := s.Tables.Reaches.AllWatch(txn)
	watches = append(watches, livenessChanged, reachChanged)
	watches = append(watches, s.Sections.FillNodes(nodes)...)
	return nodes, watches, err
}

func (s *Server) endpoints() ([]api.Endpoint, []<-chan struct{}, error) {
	return collect(s.Tables.Endpoints, s.read(), func(r *table.Row[identity.Endpoint]) api.Endpoint {
		return api.Endpoint{Endpoint: r.Object, Status: sections.RowStatus(r.Status())}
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
		a := api.Address{Address: r.Object, Status: sections.RowStatus(r.Status())}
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

// joinCommas formats addresses or prefixes as a comma-separated list.
func joinCommas[T fmt.Stringer](list []T) string {
	texts := make([]string, len(list))
	for i, v := range list {
		texts[i] = v.String()
	}
	return strings.Join(texts, ", ")
}

// showImports gives multi-cluster services their own names in all problems.
func showImports(t *table.Tables, txn statedb.ReadTxn, out *api.Status) {
	for _, messages := range [][]string{out.Problems, out.Degraded} {
		for i := range messages {
			messages[i] = table.ShowImports(t, txn, messages[i])
		}
	}
	for i, p := range out.ProblemDetails {
		out.ProblemDetails[i].Message = table.ShowImports(t, txn, p.Message)
	}
}

// howLost returns the value of [api.Node.Lost], in the words of status. Only a node's own
// cluster can report that it is down.
func howLost(txn statedb.ReadTxn, tables *table.Tables, name identity.NodeName) string {
	var node identity.Liveness
	if row, _, ok := tables.Liveness.Get(txn, tables.Liveness.ByKey(name.String())); ok {
		node = row.Object
	}
	cluster, _, isPeer := tables.Reaches.Get(txn, tables.Reaches.ByKey(name.Cluster))

	switch {
	case node.Probe == identity.ProbeReachable:
		return "" // This node's own probes override gossip.
	case node.State == identity.NodeSuspect, node.State == identity.NodeDead, node.State == identity.NodeLeft:
		return "down"
	case node.Probe == identity.ProbeUnreachable, isPeer && cluster.Object.State == identity.Unreachable:
		return "unreachable"
	}
	return ""
}
