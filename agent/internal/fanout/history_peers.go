package fanout

import (
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
)

// otherCluster stands for the clusters whose names a peer may not learn.
const otherCluster = "another cluster"

// historyView restricts this cluster's events to what a peer may see: those of the
// namespaces that it imports, without the names of clusters that it was not introduced to.
type historyView struct {
	exposed exposure
	// known has the clusters that may be named.
	known []string
}

func (m *Mesh) historyViewOf(peer string) historyView {
	v := historyView{exposed: m.exposureTo(peer), known: []string{m.cfg.Self.Cluster, peer}}

	peers := m.cfg.Peers()
	private := func(p records.Peer) bool { return p.Isolated || p.Scope.Limited() }
	if slices.ContainsFunc(peers, func(p records.Peer) bool { return p.Name() == peer && !private(p) }) {
		for _, p := range peers {
			if !private(p) {
				v.known = append(v.known, p.Name())
			}
		}
	}
	return v
}

func (v historyView) events(all []api.Event) (seen []api.Event) {
	for _, e := range all {
		name := lb.ParseName(e.Service)
		switch {
		case e.Peer != "" && !slices.Contains(v.known, e.Peer):
		case e.Certificate != "": // Gateways and Secrets are not shared with peers.
		case e.Service == "":
			seen = append(seen, e)
		case v.exposed.shows(name.Namespace):
			seen = append(seen, v.redact(e))
		}
	}
	return seen
}

// redact replaces the names of third clusters in a copy of a Service's event.
func (v historyView) redact(e api.Event) api.Event {
	name := func(cluster string) string {
		if slices.Contains(v.known, cluster) {
			return cluster
		}
		return otherCluster
	}

	to := e.To
	lost := e.Lost
	e.To = nil
	e.Lost = nil
	for _, cluster := range to {
		if !slices.Contains(e.To, name(cluster)) {
			e.To = append(e.To, name(cluster))
		}
	}
	for _, l := range lost {
		l.Cluster = name(l.Cluster)
		if !slices.Contains(e.Lost, l) {
			e.Lost = append(e.Lost, l)
		}
	}

	e.Reason = "" // It repeats annotations, which can name any cluster.
	return e
}

// acceptFromPeer adds a peer's message to h, if it is valid. A peer speaks only for itself.
func acceptFromPeer(h *api.History, peer string, msg message) {
	if len(msg.Nodes) == 1 && len(h.Missing) < maxMissing {
		node := msg.Nodes[0].Node
		node = node[strings.LastIndexByte(node, '/')+1:]
		if validName(node) {
			h.Missing = append(h.Missing, flow.NodeState{Node: peer + "/" + node, Error: text(msg.Nodes[0].Error, maxName)})
		}
	}

	if e := msg.Change; e != nil && validEvent(e) {
		e.Cluster, e.At, e.Reason = peer, e.At.UTC(), text(e.Reason, maxName)
		e.Lasted = min(max(e.Lasted, 0), maxLasted)
		e.Message = ""
		e.Certificate = ""
		e.Expires = time.Time{} // An offset such as +24:00 can be decoded, but not encoded.
		h.Events = append(h.Events, *e)
	}
}

const (
	// maxLasted is ten years, in seconds.
	maxLasted = 10 * 365 * 24 * 3600
	// maxEventBytes limits the names in one event together.
	maxEventBytes = 4096
)

func validEvent(e *api.Event) bool {
	names := []string{string(e.Kind)}
	for _, optional := range []string{e.Peer, e.Node, e.Import, e.OnlyAt} {
		if optional != "" {
			names = append(names, optional)
		}
	}
	if e.Service != "" {
		namespace, name, _ := strings.Cut(e.Service, "/")
		names = append(names, namespace, name)
	}
	names = append(names, e.To...)
	for _, l := range e.Lost {
		names = append(names, l.Cluster, l.Why)
	}

	size := 0
	for _, name := range names {
		size += len(name) + 16 // with its header
		if name != otherCluster && !validName(name) {
			return false
		}
	}
	return size <= maxEventBytes && plausible(e.At)
}

func validName(name string) bool { return len(name) <= maxName && nodeSyntax.MatchString(name) }
