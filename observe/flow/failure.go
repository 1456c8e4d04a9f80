package flow

import (
	"iter"
	"slices"

	"causeway/lb/outcome"
)

// TCP flags.
const (
	tcpFIN = 0x01
	tcpSYN = 0x02
	tcpRST = 0x04
	tcpACK = 0x10
)

// Failure returns the failure that the record reports. Each end reports a failure
// once, so both ends may have a record of the same one. The source's end also
// reports a connection as unanswered if the destination's end has denied it.
// [Connection.Failure] and [MergeGraphs] resolve both cases.
func (r *Record) Failure() outcome.Failure {
	f := r.outcome()
	if (f == outcome.FailureUnanswered && r.Overdue) || ((f == outcome.FailureRefused || f == outcome.FailureReset) && r.Event == Updated) {
		return ""
	}
	return f
}

// outcome is like Failure, but includes what an earlier record has reported.
func (r *Record) outcome() outcome.Failure {
	switch {
	case r.Verdict == Dropped && r.Kind == KindDrop:
		return dropFailure(r.Reason)
	case r.Verdict == Dropped && r.Kind != KindConnection:
		return outcome.FailureDenied
	case r.Request != nil:
		return r.Request.Failure()
	case r.DNS != nil && r.DNS.RCode == "":
		return outcome.FailureUnanswered
	case r.DNS != nil && r.DNS.Unresolved != "":
		return outcome.FailureUnresolved
	case r.Kind == KindConnection && r.Protocol == "TCP":
		return r.tcpFailure()
	}
	return ""
}

func (r *Record) tcpFailure() outcome.Failure {
	switch {
	case r.Flags&tcpSYN == 0 || r.Event == Opened || r.Event == Established:
		// Without the SYN, it is only a guess which end is the destination.
	case r.ReplyFlags&(tcpSYN|tcpRST) == tcpRST:
		return outcome.FailureRefused
	case r.ReplyFlags == 0:
		// An ACK shows that the replies bypass this node's datapath.
		if r.Flags&tcpACK == 0 {
			return outcome.FailureUnanswered
		}
	case r.ReplyFlags&tcpRST != 0 && r.Flags&tcpRST == 0 && (r.Flags|r.ReplyFlags)&tcpFIN == 0:
		// A proxy that resets its client has a record of the cause.
		if r.Verdict != Redirected {
			return outcome.FailureReset
		}
	}
	return ""
}

// dropFailure repeats the texts of the datapath and the proxies, because this
// package also runs on laptops.
func dropFailure(reason string) outcome.Failure {
	switch reason {
	case "denied by policy", "not in the service's source ranges", "source not allowed":
		return outcome.FailureDenied
	case "service has no backend":
		return outcome.FailureNoBackend
	case "larger than the way's MTU", "TTL expired", "neither IP nor ARP", "IPv6 link-local (harmless)":
		return "" // Path MTU discovery and traceroute rely on these.
	}
	return outcome.FailureDropped
}

// Failure classifies a finished request.
func (q *Request) Failure() outcome.Failure {
	grpc := -1
	if q.GRPC != nil {
		grpc = *q.GRPC
	}
	return outcome.RequestFailure(q.Status, grpc, q.Local)
}

// Failure returns how the connection failed, from the records of both ends.
func (c *Connection) Failure() outcome.Failure {
	switch {
	case c.State == StateDropped && c.Drop.outcome() != "":
		return c.Drop.outcome()
	case c.Drop != nil && c.Drop.Flags&tcpACK != 0 && c.Drop.outcome() == outcome.FailureDenied:
		return outcome.FailureDenied // A policy changed after the handshake.
	case c.State == StateNeverArrived, c.State == StateReplyLost:
		return outcome.FailureUnanswered
	case c.Egress != nil && c.Egress.outcome() != "":
		return c.Egress.outcome()
	case c.Ingress == nil, c.State == StateAnswered && c.Ingress.outcome() == outcome.FailureUnanswered:
		return ""
	}
	return c.Ingress.outcome()
}

// Failures counts failures by kind.
//
// A TCP connection counts when it is accepted or has failed, for the backend of its first
// result, and a UDP or ICMP flow at its first packet. One that the client's node drops has
// failed even if a retransmission passes. One that breaks later adds a failure, but no
// connection. A proxy counts a request as denied by the Proxy-Status header of the 403, which
// a backend without HTTP rules can also set.
type Failures struct {
	Refused    uint64 `json:"refused,omitempty"`
	Unanswered uint64 `json:"unanswered,omitempty"`
	Denied     uint64 `json:"denied,omitempty"`
	NoBackend  uint64 `json:"noBackend,omitempty"`
	Reset      uint64 `json:"reset,omitempty"`
	Truncated  uint64 `json:"truncated,omitempty"`
	Abandoned  uint64 `json:"abandoned,omitempty"`
	HTTP       uint64 `json:"http,omitempty"`
	GRPC       uint64 `json:"grpc,omitempty"`
	Dropped    uint64 `json:"dropped,omitempty"`
	Unresolved uint64 `json:"unresolved,omitempty"`
}

// counters are in the order of failureKinds.
func (f *Failures) counters() [len(failureKinds)]*uint64 {
	return [...]*uint64{
		&f.Refused, &f.Unanswered, &f.Denied, &f.NoBackend, &f.Reset,
		&f.Truncated, &f.Abandoned, &f.HTTP, &f.GRPC, &f.Dropped, &f.Unresolved,
	}
}

// Add counts n failures of a kind. It ignores unknown kinds and the empty one.
func (f *Failures) Add(kind outcome.Failure, n uint64) {
	if i := slices.Index(failureKinds[:], kind); i >= 0 {
		*f.counters()[i] += n
	}
}

// All yields the kinds that have occurred, with their counts.
func (f Failures) All() iter.Seq2[outcome.Failure, uint64] {
	return func(yield func(outcome.Failure, uint64) bool) {
		for i, n := range f.counters() {
			if *n > 0 && !yield(failureKinds[i], *n) {
				return
			}
		}
	}
}

// Total returns the sum of all kinds.
func (f Failures) Total() (total uint64) {
	for _, n := range f.counters() {
		total += *n
	}
	return total
}

// Most returns the most frequent kind, or "" if there are no failures.
func (f Failures) Most() (kind outcome.Failure) {
	var most uint64
	for k, n := range f.All() {
		if n > most {
			kind = k
			most = n
		}
	}
	return kind
}

// Traffic is failing if at least MinFailures and FailingRatio of its attempts
// have failed. A rollout or an impatient client stays below that.
const (
	MinFailures  = 3
	FailingRatio = 0.05
)

// Attempts returns the number of connections and requests, or of failures if that is
// larger: they include DNS queries, and connections that opened before the window.
func (t Tally) Attempts() uint64 {
	return max(t.Connections-min(t.Connections, t.Carriers)+t.Requests, t.Failures.Total())
}

// Failing reports whether enough has failed to tell an operator.
func (t Tally) Failing() bool {
	failed := t.Failures.Total()
	return failed >= MinFailures && float64(failed) >= FailingRatio*float64(t.Attempts())
}

var failureKinds = [...]outcome.Failure{
	outcome.FailureRefused, outcome.FailureUnanswered, outcome.FailureDenied, outcome.FailureNoBackend, outcome.FailureReset,
	outcome.FailureTruncated, outcome.FailureAbandoned, outcome.FailureHTTP, outcome.FailureGRPC, outcome.FailureDropped, outcome.FailureUnresolved,
}

// FailureKinds returns all kinds of failure, without [AnyFailure].
func FailureKinds() []outcome.Failure { return slices.Clone(failureKinds[:]) }
