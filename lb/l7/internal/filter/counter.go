package filter

import (
	"hash/maphash"
	"net/netip"
	"slices"
	"time"

	"causeway/lb/routing"
)

var hashSeed = maphash.MakeSeed()

// counter identifies what a rate or connection limit counts. Tables store only its
// hash, so a long header costs no memory, and clients cannot choose collisions.
type counter struct {
	owner  routing.ID // only without a bucket
	bucket string
	counts counted
	per    time.Duration
	// Neither is set if all clients count together.
	client netip.Addr
	header uint64
	// perUser keeps a client from using up a user's quota by sending the header
	// to a route without authentication.
	perUser bool
}

type counted uint8

const (
	countsRate counted = iota
	countsConnections
	countsRequests
)

func counterOf(s *step, bucket string, counts counted) counter {
	if bucket == "" {
		return counter{owner: *s.owner, counts: counts}
	}
	return counter{bucket: bucket, counts: counts}
}

// key is never 0.
func (c counter) key() uint64 { return maphash.Comparable(hashSeed, c) | 1 }

// subscriber returns the address that a client counts under. Outside the cluster,
// one subscriber has a whole /64. Inside, all pods of a node may share one.
func (c *Conn) subscriber(a netip.Addr) netip.Addr {
	if !a.Is6() || (a == c.client.Address.Addr() && (c.internal || c.client.Now != nil)) {
		return a
	}
	return netip.PrefixFrom(a, 64).Masked().Addr()
}

// isForwarded reports whether a trusted proxy has named the client.
func (r *request) isForwarded() bool { return r.from.Address != r.conn.client.Address.Addr() }

// quota applies rate and connection limits to one request. It holds the first
// counters that the request is in.
type quota struct{ counted [8]uint64 }

// isCounted reports whether a filter of another scope has counted the request in
// the same counter, as happens if one policy targets a Gateway and its route.
func (q *quota) isCounted(key uint64) bool { return slices.Contains(q.counted[:], key) }

func (q *quota) noteCounted(key uint64) {
	if i := slices.Index(q.counted[:], 0); i >= 0 {
		q.counted[i] = key
	}
}
