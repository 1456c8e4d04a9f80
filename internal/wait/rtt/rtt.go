// Package rtt derives the timeouts of requests between clusters from the measured
// round-trip time. An RTT of 0 means that none has been measured, and counts as
// [Max].
//
// RTTs are measured end to end, so they include transit nodes and forwarding
// agents. A stream through transit opens in one round trip, as TCP does.
package rtt

import "time"

const (
	// Max is the longest supported RTT.
	Max = 800 * time.Millisecond
	// limit caps a measured RTT, so that a peer cannot extend timeouts at will
	// by responding late. It leaves room for jitter.
	limit = time.Second
	// backoff is the time, in RTTs, that TCP needs to deliver a segment that is
	// lost two or three times in a row.
	backoff = 6
	// step is the granularity of the time added to a timeout. A nearby cluster
	// therefore gets exactly the base.
	step = 100 * time.Millisecond
)

// Request is the number of round trips of a gRPC request on a new connection: TCP,
// TLS, the server's HTTP/2 settings, and the request.
const Request = 4

// Timeout returns the timeout of an operation that takes some round trips, and has
// the timeout base in a nearby cluster. To allow for 5 % loss, each round trip
// counts twice, and TCP's backoff is added once.
func Timeout(base, rtt time.Duration, trips int) time.Duration {
	return base + Trips(rtt, 2*trips+backoff)
}

// DialTimeout is Timeout for a TCP handshake or a datagram. A lost SYN is
// retransmitted after a fixed time, which base must cover.
func DialTimeout(base, rtt time.Duration) time.Duration { return base + Trips(rtt, 2) }

// Trips returns the time of n round trips without loss.
func Trips(rtt time.Duration, n int) time.Duration {
	if rtt <= 0 {
		rtt = Max
	}
	return (time.Duration(n) * min(rtt, limit)).Truncate(step)
}

// Skew returns by how much another clock is certainly ahead, or behind if negative.
// That clock read remote at some time between the local times sent and received.
func Skew(remote, sent, received time.Time) time.Duration {
	// Timestamps are truncated to milliseconds on the wire.
	return max(remote.Sub(received), 0) + min(remote.Add(time.Millisecond).Sub(sent), 0)
}
