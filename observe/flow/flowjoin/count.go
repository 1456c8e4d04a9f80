package flowjoin

import (
	"cmp"

	"causeway/observe/flow"
)

// Counted reports for each item whether it is a connection or request of a client, by
// [flow.Record.Count], or a DNS query. The others repeat one of those, as a proxy's own
// connection or a moved SYN does. No item may be a notice.
func Counted(items []Item) []bool {
	// What has no Service may be the same traffic again, further along its path. The
	// backend's namespace stands for it, because in chained mode the client's node
	// knows no more.
	type path struct {
		client    flow.Vertex
		namespace string
	}
	type seen struct{ service, sentRequests, receivedRequests bool }
	pathOf := func(r *flow.Record) path { return path{r.Source.Vertex(), r.Destination.Vertex().Namespace} }

	paths := map[path]seen{}
	for _, item := range items {
		r := item.nearestToClient()
		s := paths[pathOf(r)]
		s.service = s.service || (r.Service != nil && r.DNS == nil && r.Destination.Port != dnsPort)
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
		case s.service:
		case c == nil:
			counted[i] = r.Direction != flow.Ingress || !s.sentRequests
		default:
			counted[i] = !s.sentRequests && (!s.receivedRequests || c.Failure() != "")
		}
	}
	return counted
}

const dnsPort = 53

func (item Item) nearestToClient() *flow.Record {
	if c := item.Connection; c != nil {
		return cmp.Or(c.Egress, c.Ingress)
	}
	return item.Record
}
