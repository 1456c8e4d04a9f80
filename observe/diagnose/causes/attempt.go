package causes

import (
	"cmp"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"

	"causeway/internal/phrase"
	"causeway/lb/outcome"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
)

// attempt is a connection, request or DNS query whose outcome is known.
type attempt struct {
	at       time.Time
	from, to flow.End
	failure  outcome.Failure
	// record decided the outcome. connection is nil for a request or query.
	record     *flow.Record
	connection *flowjoin.Connection
	service    *flow.Service
	// target is the Service if there is one, and else the destination and port.
	target string
}

// stream identifies the attempts whose outcomes are comparable. A successful
// connection says nothing about the requests on it.
type stream struct {
	client flow.Vertex
	kind   flow.Kind
	target string
}

func (a *attempt) stream() stream {
	switch {
	case a.connection != nil:
		return stream{a.from.Vertex(), flow.KindConnection, a.target}
	case a.record.DNS != nil:
		return stream{a.from.Vertex(), flow.KindDNS, a.query()}
	}
	return stream{a.from.Vertex(), flow.KindRequest, a.target}
}

// attemptOf returns nil if the outcome is still open, and for a connection that a
// proxy has accepted, whose requests or onward connection have the outcome.
func attemptOf(item flowjoin.Item) *attempt {
	var a attempt
	var service *flow.Service
	switch c, r := item.Connection, item.Record; {
	case c != nil:
		a = attempt{at: c.Time, from: c.Source, to: c.Destination, failure: c.Failure(), record: c.Outcome(), connection: c}
		service = c.Service
		if a.failure == outcome.FailureDenied || a.failure == outcome.FailureDropped {
			a.record = cmp.Or(c.Drop, a.record)
		}
		if a.failure == "" && (!accepted(c) || a.record.Verdict == flow.Redirected) {
			return nil
		}
	case r != nil:
		a = attempt{at: r.Time, from: r.Source, to: r.Destination, failure: r.Failure(), record: r}
		service = r.Service
	default:
		return nil
	}
	for _, end := range []*flow.End{&a.from, &a.to} {
		if end.Who == nil {
			end.Who = &flow.Who{}
		}
	}
	a.target = fmt.Sprintf("%s:%d", workloadName(a.to), a.to.Port)
	if service != nil {
		a.service, a.target = service, service.Name.String()
	}
	return &a
}

// accepted reports whether the destination is known to have completed its side of
// the handshake.
func accepted(c *flowjoin.Connection) bool {
	return !c.Refused() && slices.ContainsFunc([]*flow.Record{c.Egress, c.Ingress}, func(r *flow.Record) bool {
		return r != nil && r.Kind == flow.KindConnection && (r.Event == flow.Established || r.Total.ReplyPackets > 0)
	})
}

// ended returns when the outcome was known, which for a connection is after a.at.
func (a *attempt) ended() time.Time {
	if a.connection != nil {
		return a.connection.Decided()
	}
	return a.at
}

// TCP flags. A sender sets PSH at the end of each write.
const tcpFIN, tcpRST, tcpPSH = 0x01, 0x04, 0x08

// waitedInVain reports whether a client sent data on a connection, got none, and
// gave up. Without a proxy, that is the only sign of a backend that hangs.
func (a *attempt) waitedInVain() bool {
	const patience = 500 * time.Millisecond
	c := a.connection
	r := a.record
	return c != nil && (a.failure == "" || a.failure == outcome.FailureAbandoned) && r.Flags&tcpPSH != 0 &&
		r.Flags&(tcpFIN|tcpRST) != 0 && r.ReplyFlags&tcpPSH == 0 && c.Latest().Sub(c.Time) >= patience
}

func (a *attempt) query() string { return strings.ToLower(strings.TrimSuffix(a.record.DNS.Query, ".")) }

// reason is why a proxy or the datapath ended the attempt, or "".
func (a *attempt) reason() string {
	if q := a.record.Request; q != nil {
		return q.Local
	}
	return a.record.Reason
}

// backend is a port of a pod. It has the cluster, because real IPs may overlap.
type backend struct {
	cluster string
	address netip.AddrPort
}

// backend reports false if no pod or host was chosen.
func (a *attempt) backend() (backend, bool) {
	return backend{a.to.Cluster, netip.AddrPortFrom(a.to.RealIP(), a.to.Port)},
		a.to.IP.IsValid() && a.to.WorkloadKind != flow.ServiceKind && (a.to.Pod != "" || a.to.Cluster == "")
}

// workloadName returns CLUSTER/NAMESPACE/WORKLOAD, or an external host's name or IP.
func workloadName(e flow.End) string {
	switch {
	case len(e.Names) > 0:
		return e.Names[0]
	case e.Cluster == "" && e.IP.IsValid():
		return e.IP.String()
	}
	return path.Join(e.Cluster, e.Namespace, cmp.Or(e.Workload, "unknown"))
}

func podName(e flow.End) string {
	if e.Pod == "" {
		return workloadName(e)
	}
	return path.Join(e.Cluster, e.Namespace, e.Pod)
}

// list joins up to three distinct names.
func list(names []string) string {
	const most = 3
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	switch n := len(names); {
	case n > most:
		return phrase.Some(names, most)
	case n > 1:
		return strings.Join(names[:n-1], ", ") + " and " + names[n-1]
	}
	return strings.Join(names, "")
}
