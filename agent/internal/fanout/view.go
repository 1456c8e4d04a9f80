package fanout

import (
	"errors"
	"hash/maphash"
	"slices"

	"causeway/identity"
	"causeway/observe/flow"
)

// view restricts this node's data to the part that a peer may see: traffic
// between its cluster and this one. A nil view is this cluster's, and hides
// nothing.
type view struct {
	peer, self    reader
	aliases       identity.Aliases
	ids           identity.IDAlias
	shareRequests bool
	seed          maphash.Seed
	exposure      func() exposure
}

func (m *Mesh) viewOf(req request) *view {
	if req.For == (reader{}) {
		return nil
	}
	return &view{
		peer: req.For, self: reader{m.cfg.Self.Cluster, m.cfg.Cluster().ID},
		aliases: req.Aliases, ids: req.ForIDs, shareRequests: m.cfg.ShareRequests, seed: m.seed,
		exposure: func() exposure { return m.exposureTo(req.For.Name) },
	}
}

// maxAliases bounds the cost of translating an address.
const maxAliases = 64 + identity.MaxPodRanges

func checkAliases(aliases identity.Aliases) error {
	malformed := func(a identity.Alias) bool {
		return !a.Real.IsValid() ||
			(a.Local.IsValid() && (a.Local.Bits() != a.Real.Bits() || a.Local.Addr().BitLen() != a.Real.Addr().BitLen()))
	}
	if len(aliases) > maxAliases || slices.ContainsFunc(aliases, malformed) {
		return errors.New("rejected the request: its alias CIDRs are malformed or too many")
	}
	return nil
}

// owns reports whether an end is in the cluster. Its address and its identity
// must not disagree, as they do for a spoofed packet.
func (c reader) owns(e flow.End) bool {
	if e.Identity.Reserved() {
		return e.Cluster == c.Name
	}
	return e.Identity.Cluster() == c.ID && (e.Cluster == c.Name || e.Cluster == "")
}

// record returns a copy of r as the peer sees it, or nil.
func (v *view) record(r *flow.Record) *flow.Record {
	if v == nil {
		return r
	}
	if r.Source.Who == nil || r.Destination.Who == nil || v.peer.owns(r.Source) == v.peer.owns(r.Destination) {
		return nil
	}
	// Hosts, paths and DNS queries can name any namespace.
	exposed := v.exposure()
	shareRequests := v.shareRequests && !exposed.scoped()
	if (r.DNS != nil || r.Kind == flow.KindDNS) && !shareRequests {
		return nil
	}
	seen := *r
	theirs := &seen.Source
	ours := &seen.Destination
	if v.peer.owns(r.Destination) {
		theirs, ours = ours, theirs
	}
	switch {
	case v.self.owns(*ours) && !exposed.showsEnd(*ours):
		return nil
	case v.self.owns(*ours):
		*ours = inCluster(localized(*ours, v.self.Name, v.aliases), v.ids.KnownAs)
	case ours.Cluster == "" && ours.Identity.Reserved():
		// Hide external clients of a gateway or node port from the peer.
		*ours = flow.End{
			Identity: identity.World, Who: &flow.Who{Cluster: v.self.Name, Workload: identity.World.String()},
		}
	default:
		return nil // a third cluster
	}
	*theirs = inCluster(localized(*theirs, v.peer.Name, nil), v.ids.Real)
	if s := r.Service; s != nil {
		seen.Service = &flow.Service{Name: s.Name, Import: s.Import, Upstream: s.Upstream}
	}
	exposed.redact(&seen, v.peer.Name)
	if !shareRequests {
		seen.Detail = "" // It may name hosts, headers and Secrets.
	}
	if q := r.Request; q != nil && !shareRequests {
		seen.Request = &flow.Request{
			Protocol: q.Protocol, TLS: q.TLS, Method: q.Method, Status: q.Status, GRPC: q.GRPC, Latency: q.Latency,
		}
		if q.Failure() != seen.Request.Failure() {
			seen.Request.Local = q.Local // one of the constants that name a failure
		}
	}
	// Gaps in the sequence would reveal how much other traffic there is. The
	// replacement is unique in practice, and exact as a JavaScript number.
	seen.Sequence = maphash.Comparable(v.seed, r.Sequence) >> 11
	return &seen
}

// localized returns an end of a cluster with the IP that a reader uses for it,
// given the reader's aliases for that cluster, and without DNS names.
func localized(e flow.End, cluster string, aliases identity.Aliases) flow.End {
	real := e.RealIP()
	who := *e.Who
	who.Cluster = cluster
	who.Names = nil
	who.Real = noIP
	who.Hint = ""
	e.IP = real
	e.Who = &who
	if local := aliases.Local(real); local.IsValid() && local != real {
		e.IP = local
		who.Real = real
	}
	return e
}

// inCluster returns an end with the ID by which the reader knows its cluster, or
// unchanged if id is 0. A numbered node's pod-side address also contains the ID.
func inCluster(e flow.End, id identity.ClusterID) flow.End {
	e.Identity, e.IP = e.Identity.InCluster(id), identity.AddressInCluster(e.IP, id)
	return e
}

// state omits the counters, which include traffic that the peer may not see.
func (v *view) state(s flow.NodeState) flow.NodeState {
	if v == nil {
		return s
	}
	return flow.NodeState{
		Node: s.Node, Error: s.Error, Version: s.Version, Started: s.Started, Complete: s.Complete,
		FailuresComplete: s.FailuresComplete,
	}
}

func (v *view) graph(g flow.Graph) flow.Graph {
	if v == nil {
		return g
	}
	seen := flow.Graph{Window: g.Window}
	exposed := v.exposure()
	for _, e := range g.Edges {
		theirs := &e.From
		ours := &e.To
		if e.To.Cluster == v.peer.Name {
			theirs, ours = ours, theirs
		}
		if ours.Cluster == "" {
			*ours = flow.Vertex{Cluster: v.self.Name, Workload: identity.World.String()}
		}
		if !v.shareRequests || exposed.scoped() {
			e.Gateway = flow.Vertex{}
			e.Route = ""
		}
		if theirs.Cluster == v.peer.Name && ours.Cluster == v.self.Name && exposed.showsEdge(&e, *ours) {
			seen.Edges = append(seen.Edges, e)
		}
	}
	return seen
}
