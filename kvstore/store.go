// Package kvstore defines the interface to a cluster's etcd, without the client or
// the server. Package etcd implements it.
//
// Import only this package unless you dial or run an etcd: package etcd adds the
// etcd server to every binary and test that links it.
package kvstore

import (
	"context"
	"errors"
	"time"
)

// Prefix is the prefix of the keys that a cluster shares with its peers. See
// docs/develop/formats.md for the key layout.
const Prefix = "causeway/v1/"

// PrivatePrefix is the prefix of the keys that only the cluster's own agents
// may read. Peers are restricted to Prefix.
const PrivatePrefix = "causeway/private/v1/"

// Errors returned by every Store; test with errors.Is.
var (
	// ErrNotFound means that the key does not exist.
	ErrNotFound = errors.New("key not found")
	// ErrConflict means that a conditional write failed: the key already exists
	// (Create), has changed (CompareAndSwap), or a Txn condition is false.
	// Nothing was written.
	ErrConflict = errors.New("key conflicts with the stored value")
	// ErrUnavailable means that etcd could not be reached in time. A write may
	// or may not have been applied.
	ErrUnavailable error = unavailableError{}
	// ErrDenied means that the client's etcd user does not exist or lacks the
	// required permission.
	ErrDenied = errors.New("etcd denied access")
	// ErrClosed means that the Store has been closed.
	ErrClosed = errors.New("etcd client closed")
)

// Entry is a key with its value as of Revision.
type Entry struct {
	Key   string
	Value []byte
	// Revision is the store revision at which the key was last modified. The
	// store revision increases with every write, but goes back if the store is
	// wiped or restored from a backup.
	Revision int64
}

// EventKind is the type of change to a key.
type EventKind uint8

const (
	// EventPut means that the key was created or updated.
	EventPut EventKind = iota + 1
	// EventDelete means that the key was deleted. The Entry has no Value, and
	// its Revision is that of the deletion or of the listing that found the key
	// missing.
	EventDelete
)

// Event is one change seen by a watch.
type Event struct {
	Kind EventKind
	Entry
}

// Batch is a group of events that a watch delivers together: the changes of one
// or more revisions, or the differences found by relisting.
type Batch struct {
	Events []Event
	// Listed is true if the batch completes a full listing. This happens at the
	// start of every watch, even if there are no keys, and whenever a reconnect
	// or compaction forces a relist. By then every existing key has been
	// delivered. Keys deleted in the meantime appear in the batch as
	// EventDelete, before the puts.
	//
	// A reconnect does not force a relist if etcd still has the history. Keys
	// over etcd.Config.Quota are omitted, and a relist delivers them once capacity
	// is available.
	Listed bool
	// Revision is the store revision that the watcher reaches with this batch.
	Revision int64
}

// PutOption changes how a key is written.
type PutOption uint8

const (
	// Leased attaches the key to the Store's session lease, so that it expires
	// one lease TTL after the process exits. If the lease is lost to a longer
	// outage or a wipe, the Store acquires a new one and rewrites every key
	// that it last wrote as leased and has not deleted. A key written with a
	// condition on itself (Create, CompareAndSwap, Txn) is not rewritten if
	// another client now owns it. Do not write the same key concurrently: which
	// value would be restored is undefined.
	Leased PutOption = iota + 1
)

// Condition is one comparison of a Txn.
type Condition struct {
	// Key is the key to compare, or the key prefix if Prefix is true.
	Key    string
	Prefix bool
	// Revision is the revision that the key must have; 0 requires that the key
	// does not exist. With Prefix it must be 0, and requires that no key has
	// the prefix.
	Revision int64
}

// OpKind is the type of an Op.
type OpKind uint8

const (
	OpPut OpKind = iota + 1
	OpDelete
)

// Op is one write of a Txn.
type Op struct {
	Kind   OpKind
	Key    string
	Value  []byte
	Leased bool
	// Spread lets a leased key take a further lease once the session's first has many keys.
	// At each put, etcd checks the permission for every key on the lease, so thousands of
	// keys on one would cost quadratic time. Evict of another key may then leave this one.
	Spread bool
}

// Store is a client of a cluster's etcd. All methods are safe for concurrent
// use and honour their context. They return ErrUnavailable, wrapped with the
// endpoint and cause, if etcd does not respond before the context's deadline or
// the request timeout, whichever comes first.
type Store interface {
	// Get returns the entry of key, or ErrNotFound.
	Get(ctx context.Context, key string) (Entry, error)
	// List returns all entries under prefix, ordered by key.
	List(ctx context.Context, prefix string) ([]Entry, error)
	// Put writes key unconditionally.
	Put(ctx context.Context, key string, value []byte, opts ...PutOption) error
	// Create writes key if it does not exist, otherwise returns ErrConflict.
	Create(ctx context.Context, key string, value []byte, opts ...PutOption) error
	// CompareAndSwap writes key if it is still at revision, otherwise returns ErrConflict.
	CompareAndSwap(ctx context.Context, key string, revision int64, value []byte, opts ...PutOption) error
	// Delete removes key. Deleting a missing key is not an error.
	Delete(ctx context.Context, key string) error
	// Evict removes key and all keys attached to the same lease, to clean up
	// after a process that has stopped permanently. If the process is still
	// running, it rewrites them.
	Evict(ctx context.Context, key string) error
	// Txn applies ops atomically if all conditions are true, and otherwise
	// returns ErrConflict. It accepts at most 128 conditions and 128 ops, and
	// at most one op per key.
	Txn(ctx context.Context, conds []Condition, ops []Op) error
	// Hold creates key with a dedicated lease, or returns ErrConflict if it
	// exists. The key expires ttl after this process exits or loses its
	// connection, and is not rewritten. Use it for locks and leader election.
	Hold(ctx context.Context, key string, value []byte, ttl time.Duration) (*Held, error)
	// Watch delivers all entries under prefix and then their changes, in order
	// and without gaps. The channel is closed when ctx is done or the Store is
	// closed. It is unbuffered, and a slow reader delays only its own watch.
	//
	// A watch survives disconnection, compaction and a server restart or
	// restore, if necessary by relisting and delivering the differences. An
	// unchanged key is not delivered twice. After a restore, keys are compared
	// by value, so a key's revision may differ from the one delivered: Get the
	// key again after ErrConflict.
	Watch(ctx context.Context, prefix string) <-chan Batch
	// Move switches to new endpoints of the same etcd cluster. Watches and the
	// lease are preserved.
	Move(endpoints []string) error
	// Status returns the state of the connection.
	Status() Status
	// Close stops all watches but revokes no leases. Leased keys remain until
	// they expire, so that they survive an agent restart.
	Close() error
}

// Held is a key that Store.Hold has created.
type Held struct {
	// Revision is the revision at which the key was created. It serves as a
	// fencing token: a write conditional on it succeeds only while the writer
	// still holds the key, however long the writer was paused.
	Revision int64
	// Lost is closed when the lease no longer exists or could not be renewed
	// for a full TTL. It is not closed when another client deletes or
	// overwrites the key.
	Lost <-chan struct{}

	release func(context.Context) error
}

// NewHeld returns a Held whose Release calls release.
func NewHeld(revision int64, lost <-chan struct{}, release func(context.Context) error) *Held {
	return &Held{Revision: revision, Lost: lost, release: release}
}

// Release deletes the key. If it returns an error, the key expires with its
// lease.
func (h *Held) Release(ctx context.Context) error { return h.release(ctx) }

// Status is a snapshot of a Store's connection state.
type Status struct {
	// Connected is true from etcd's last response until a failure is detected.
	// Even without requests, a broken connection is detected immediately and an
	// unresponsive one within about 4 s. With several members it becomes false
	// only when none is usable, which takes another 2 s to detect. In a large
	// cluster (see etcd.Config.Nodes), an unresponsive one takes about 11 s.
	Connected bool `json:"connected"`
	// Endpoints lists the configured etcd endpoints.
	Endpoints []string `json:"endpoints"`
	// LastContact is the time of etcd's last response.
	LastContact time.Time `json:"lastContact,omitzero"`
	// LastError is the most recent failure, with its endpoint and cause. It is
	// empty while connected, unless a watch is denied access to its keys.
	LastError string `json:"lastError,omitempty"`
	// Revision is the newest revision seen.
	Revision int64 `json:"revision"`
	// Denied is true while LastError reports that the client's user is unknown
	// or lacks read permission.
	Denied bool `json:"denied,omitempty"`
	// Excess is the number of keys that watches currently omit because of the
	// quota.
	Excess int `json:"excess,omitempty"`
	// Findings lists problems that need an operator's attention even though
	// etcd responds, such as a member with an unsafe version or low on space.
	// Each is one sentence. It requires etcd.Config.Inspect.
	Findings []string `json:"findings,omitempty"`
	// Degraded describes the unresponsive members while etcd still has quorum.
	// It is empty if there are none.
	Degraded string `json:"degraded,omitempty"`
	// Members is the number of members inspected, and Silent the number that
	// did not respond.
	Members int `json:"members,omitempty"`
	Silent  int `json:"silent,omitempty"`
	// Lease is the session lease's ID in hex, empty without one.
	Lease string `json:"lease,omitempty"`
	// Reconnects is the number of times the connection was lost and restored.
	Reconnects int `json:"reconnects"`
	// Via names the nodes through which a etcd.Shared watches the etcd, or which
	// report that it is unreachable. It is empty for a direct connection.
	Via []string `json:"via,omitempty"`
	// Space is the fullest member's use of its quota, from 0 to 1. It is 1 while
	// etcd rejects writes for lack of space, and requires etcd.Config.Inspect.
	Space float64 `json:"space,omitempty"`
}

// unavailableError can be recognized without importing this package.
type unavailableError struct{}

func (unavailableError) Error() string     { return "etcd unavailable" }
func (unavailableError) Unavailable() bool { return true }
