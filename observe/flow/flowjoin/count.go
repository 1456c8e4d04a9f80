package flowjoin

import (
	"cmp"

	"causeway/observe/flow"
)

// Counted reports for each item whether it is a connection or request of a client, by
// [flow.Record.Count], or a DNS query. The others repeat one of those, as a proxy's own
// connection or a moved SYN does. No item may be a notice.
func Counted(items []Item) []bool {
	paths := map[path]seen{}
	for _, item := range items {
		r := item.nearestToClient()
		s := paths[pathOf(r)]
		s.service = s.service || r.Service != nil
		s.sentRequests = s.sentRequests || (r.Request != nil && r.Direction != flow.Ingress)
		s.receivedRequests = s.receivedRequests || (r.Request != nil && r.Direction == flow.Ingress)
		paths[pathOf(r)] = s
	}

	counted := make([]bool, len(items))
	for i, item := range items {
		r := item.nearestToClient()
		c := item.Connection
		switch s := paths[pathOf(r)]; {
		case c != nil && !c.Counted():
		case r.Service != nil, r.DNS != nil:
			counted[i] = true
		case s.service, r.Direction == flow.Ingress && paths[intoNamespace(r)].service:
			// It is the Service's traffic again, further along its way.
		case c == nil:
			counted[i] = r.Direction != flow.Ingress || !s.sentRequests
		default:
			counted[i] = !s.sentRequests && (!s.receivedRequests || c.Failure() != "")
		}
	}
	return counted
}

// path leads from one workload to a port of another.
type path struct {
	from, to flow.Vertex
	port     uint16
}

// seen is what the items of a path have.
type seen struct{ service, sentRequests, receivedRequests bool }

func pathOf(r *flow.Record) path {
	if r.Destination.Who != nil && r.Destination.WorkloadKind == flow.ClusterIPKind {
		return intoNamespace(r)
	}
	return path{r.Source.Vertex(), r.Destination.Vertex(), r.Destination.Port}
}

// intoNamespace is all that a client's node knows of the backend if kube-proxy chooses it.
func intoNamespace(r *flow.Record) path {
	to := r.Destination.Vertex()
	return path{from: r.Source.Vertex(), to: flow.Vertex{Cluster: to.Cluster, Namespace: to.Namespace}}
}

func (item Item) nearestToClient() *flow.Record {
	if c := item.Connection; c != nil {
		return cmp.Or(c.Egress, c.Ingress)
	}
	return item.Record
}
