package balance

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"strings"

	"github.com/cespare/xxhash/v2"

	"causeway/lb/l7/internal/balance/internal/habits"
	"causeway/lb/l7/internal/balance/internal/results"
)

// kind returns what the request has in common with those that may fail alike.
func (q *Query) kind() results.Kind { return results.Kind{Caller: q.Caller, Path: q.path()} }

// CallerAt returns the [Query.Caller] of a client's IP.
func CallerAt(address netip.Addr) uint64 {
	ip := address.As16()
	return 31*binary.BigEndian.Uint64(ip[:8]) + binary.BigEndian.Uint64(ip[8:])
}

// callerHash spreads neighboring IPs evenly.
func (q *Query) callerHash() uint64 {
	var bytes [8]byte
	binary.BigEndian.PutUint64(bytes[:], q.Caller)
	return Hash(bytes[:])
}

// path hashes the method and the path, without its query and its IDs. It is 0 for a TCP
// connection.
func (q *Query) path() uint64 {
	if q.Request == nil {
		return 0
	}

	// This runs for most HTTP/2 requests, so it makes a single pass.
	var hash uint64
	for _, c := range q.Request.Method() {
		hash = hash<<5 ^ uint64(c)
	}

	before := hash
	classes := uint8(0)
	length := 0
	endSegment := func() {
		if classes <= decimal || (classes <= decimal|hexadecimal && length >= shortestHexID) {
			hash = before
		}
		hash = (hash ^ '/') * fnvPrime
		before = hash
		classes = 0
		length = 0
	}
	for _, c := range q.Request.Path() {
		if c == '?' {
			break
		}
		if c == '/' {
			endSegment()
			continue
		}
		hash = (hash ^ uint64(c)) * fnvPrime
		classes |= byteClasses[c]
		length++
	}
	endSegment()

	return hash ^ hash>>32 // FNV's low bits are weak.
}

// habitKey identifies the requests whose responses take alike. Unlike the path, it includes
// the names of the query's parameters, because those often turn a read into a watch.
func (q *Query) habitKey() uint64 {
	_, parameters, _ := bytes.Cut(q.Request.Path(), []byte("?"))
	return q.path() ^ hashNames(parameters) ^ q.server()
}

// server tells apart the unrelated servers of an Unbalanced port. It is 0 for other ports.
func (q *Query) server() uint64 {
	if q.Only == nil || q.Only.cluster.Load() != nil {
		return 0
	}
	return (CallerAt(q.Only.address.Addr()) ^ uint64(q.Only.address.Port())<<48) * fnvPrime
}

// habitKeys adds the request's families to its habitKey. For /a/b/c, those are /a/b/*,
// /*/*/c and /*/*/*. They stand in for a path that contains a name, and so is always new.
func (q *Query) habitKeys() habits.Keys {
	keys := habits.Keys{q.habitKey()}
	if q.GRPC {
		return keys // A method has nothing in common with the others of its service.
	}

	path, parameters, _ := bytes.Cut(q.Request.Path(), []byte("?"))
	path = bytes.TrimSuffix(path, []byte("/"))
	last := bytes.LastIndexByte(path, '/') + 1
	depth := uint64(bytes.Count(path, []byte("/")))
	shape := (xxhash.Sum64(q.Request.Method()) ^ hashNames(parameters) ^ q.server() ^ depth) * fnvPrime

	keys[1] = shape ^ xxhash.Sum64(path[:last])
	keys[2] = shape ^ xxhash.Sum64(path[last:])
	keys[3] = shape
	return keys
}

// hashNames hashes the names in a query, in any order. It skips digits, which are
// usually a cache buster.
func hashNames(query []byte) (sum uint64) {
	for len(query) > 0 {
		var parameter []byte
		parameter, query, _ = bytes.Cut(query, []byte("&"))

		var hash uint64
		for _, c := range parameter {
			if c == '=' {
				break
			}
			if byteClasses[c] != decimal {
				hash = (hash ^ uint64(c)) * fnvPrime
			}
		}
		sum += hash
	}
	return sum
}

const (
	fnvPrime = 1099511628211
	// A segment is an ID if it is a number, or a hexadecimal value this long, such as a UUID.
	shortestHexID = 8
)

// The classes of a segment's bytes.
const (
	decimal uint8 = 1 << iota
	hexadecimal
	otherByte
)

var byteClasses = func() (classes [256]uint8) {
	for c := range classes {
		switch {
		case c >= '0' && c <= '9':
			classes[c] = decimal
		case strings.ContainsRune("abcdefABCDEF-", rune(c)):
			classes[c] = hexadecimal
		default:
			classes[c] = otherByte
		}
	}
	return classes
}()
