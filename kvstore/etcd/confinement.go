package etcd

import "causeway/kvstore"

// Confinement restricts some users of the embedded server further than etcd's
// roles can, which know only key ranges. A confined user may read, watch, write
// single keys as Authorize permits, and use its own leases. The server rejects
// all its other calls.
type Confinement interface {
	// Owner reports whether a user is confined, and names the owner of its
	// leases. Users with the same owner share their leases.
	Owner(user string) (owner string, confined bool)
	// Authorize returns why the user may not make a request with these writes,
	// which are empty for a read.
	Authorize(user string, writes []Write, stored View) error
}

// Write is a put or delete in any branch of a request.
type Write struct {
	Key    string
	Value  []byte
	Delete bool
	// Leased is true for a put with one of the caller's leases.
	Leased bool
	// IfAbsent is true if the request makes this write only while the key does not
	// exist, and IfOwn only while it has one of the caller's leases or this value.
	IfAbsent, IfOwn bool
	// Branched is true in a nested transaction or a failure branch. All other
	// writes of a request are applied together.
	Branched bool
}

// View reads the stored keys for a [Confinement]. The request is applied only if
// the results of Get and Empty still hold, which needs read access to those keys.
// Peek and List give no such guarantee.
type View interface {
	Get(key string) (value []byte, exists bool)
	Empty(prefix string) bool
	Peek(key string) (value []byte, exists bool)
	List(prefix string) []kvstore.Entry
}
