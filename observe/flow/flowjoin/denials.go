package flowjoin

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb/outcome"
	"causeway/observe/flow"
)

// A request that a backend's policy denies has a record at each end, if a proxy or a
// gateway has sent it. The sender's has the client and the Service, and the backend's the
// verdict and the policy. This file joins the two. The sender's proxy recognizes such a
// denial by the Proxy-Status header.

// denialGap is the most time between the two records, by their nodes' clocks.
const denialGap = 2 * time.Second

func isSentDenial(r *flow.Record) bool {
	return r.Request != nil && r.Request.Local == outcome.DeniedAtBackend
}

func isReceivedDenial(r *flow.Record) bool {
	return r.Request != nil && r.Verdict == flow.Dropped && r.Direction == flow.Ingress && r.Service == nil &&
		r.Request.Parent == ""
}

// denialKey is equal for the two records. The backend's has no client port, and the
// IP of the proxy's node.
type denialKey struct {
	client  flow.Vertex
	backend socket
	method  string
}

func denialKeyOf(r *flow.Record) denialKey {
	key := denialKey{r.Source.Vertex(), keyOf(r).destination, r.Request.Method}
	if isSentDenial(r) && r.Direction == flow.Ingress { // A gateway connects with its own identity.
		cluster, _, _ := strings.Cut(r.Node, "/")
		key.client = flow.Vertex{Cluster: cluster, Workload: identity.Ingress.String()}
	}
	return key
}

// denial is the two records of one request.
type denial struct{ sent, received *flow.Record }

// joined returns the sender's record with the backend's verdict, as seen at one end.
func (d denial) joined(at *flow.Record) *flow.Record {
	request := *d.sent.Request
	request.Local = d.received.Request.Local

	r := *d.sent
	r.Request = &request
	r.Node = at.Node
	r.Sequence = at.Sequence
	r.Direction = at.Direction
	r.Verdict = d.received.Verdict
	r.Reason = d.received.Reason
	r.Detail = d.received.Detail
	r.Policies = d.received.Policies
	return &r
}

// sentDenials returns a filter for the senders' records of the denials that f selects,
// if f needs both records to match.
func sentDenials(f flow.Filter) (flow.Filter, bool) {
	atBackend := slices.Contains(f.Verdicts, flow.Dropped) || len(f.Policies)+len(f.Reasons) > 0
	atSender := !reflect.ValueOf(f.Source).IsZero() || len(f.Routes)+len(f.Paths)+len(f.TraceIDs) > 0
	return flow.Filter{
		Source: f.Source, Destination: f.Destination, Routes: f.Routes, Paths: f.Paths, TraceIDs: f.TraceIDs,
		Kinds: []flow.Kind{flow.KindRequest}, Failures: []outcome.Failure{outcome.FailureDenied},
	}, atBackend && atSender
}

// lookUpDenials returns the denials that some of the records are part of.
func (r *reader) lookUpDenials(ctx context.Context, records []*flow.Record) (map[recordID]denial, error) {
	var first, last time.Time
	ports := map[uint16]bool{}
	for _, record := range records {
		if !isSentDenial(record) && !isReceivedDenial(record) {
			continue
		}
		if first.IsZero() || record.Time.Before(first) {
			first = record.Time
		}
		last = wait.Latest(last, record.Time)
		ports[record.Destination.Port] = true
	}
	if len(ports) == 0 {
		return nil, nil
	}

	denied := flow.Filter{Kinds: []flow.Kind{flow.KindRequest}, Failures: []outcome.Failure{outcome.FailureDenied}}
	if len(ports) <= maxPorts {
		denied.Destination.Ports = slices.Sorted(maps.Keys(ports))
	}
	found, _, err := r.read(ctx, flow.Query{
		Scope: r.wire.Scope, Include: []flow.Filter{denied}, Since: first.Add(-denialGap), Until: last.Add(denialGap),
	})
	return pairDenials(found), err
}

// pairDenials takes records in order of time. It pairs each sender's record with the
// earliest of the backend's that is still single.
func pairDenials(records []*flow.Record) map[recordID]denial {
	single := map[denialKey][]*flow.Record{}
	for _, r := range records {
		if isReceivedDenial(r) {
			key := denialKeyOf(r)
			single[key] = append(single[key], r)
		}
	}

	pairs := map[recordID]denial{}
	for _, sent := range records {
		if !isSentDenial(sent) {
			continue
		}
		key := denialKeyOf(sent)
		received := single[key]
		for len(received) > 0 && sent.Time.Sub(received[0].Time) > denialGap {
			received = received[1:]
		}
		if len(received) > 0 && received[0].Time.Sub(sent.Time) <= denialGap {
			d := denial{sent, received[0]}
			pairs[idOf(d.sent)] = d
			pairs[idOf(d.received)] = d
			received = received[1:]
		}
		single[key] = received
	}
	return pairs
}
