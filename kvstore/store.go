// Package kvstore provides all access to a cluster's etcd. It implements the
// Store interface used by the rest of Causeway, once for etcd (etcd.go) and
// once in memory for fault injection in tests (memory.go). It also
// contains the embedded etcd server run by "clustermesh kvstore" (server.go)
// and manages etcd users and roles (access.go). The nodes of a cluster share
// their watches on a peer's etcd (shared.go, proxy.go).
//
// Both implementations pass the same contract test (contract_test.go).
package kvstore

import "causeway/internal/kv"

// The interface is declared in internal/kv, which has its full contract, so
// that packages can use a Store without linking the etcd server.
type (
	// Store is a client of a cluster's etcd. It is safe for concurrent use.
	Store = kv.Store
	// Status is a snapshot of a Store's connection state.
	Status = kv.Status
	// Entry is a key with its value and revision.
	Entry = kv.Entry
	// EventKind is the type of change to a key.
	EventKind = kv.EventKind
	// Event is one change seen by a watch.
	Event = kv.Event
	// Batch is a group of events that a watch delivers together.
	Batch = kv.Batch
	// PutOption changes how a key is written.
	PutOption = kv.PutOption
	// Condition is one comparison of a Txn.
	Condition = kv.Condition
	// OpKind is the type of an Op.
	OpKind = kv.OpKind
	// Op is one write of a Txn.
	Op = kv.Op
	// Held is a key that Store.Hold has created.
	Held = kv.Held
)

const (
	// Prefix is the prefix of the keys that a cluster shares with its peers.
	Prefix = kv.Prefix
	// PrivatePrefix is the prefix of the keys that peers may not read.
	PrivatePrefix = kv.PrivatePrefix
	// Leased attaches a key to the Store's session lease.
	Leased = kv.Leased
)

// Kinds of events and of writes.
const (
	EventPut    = kv.EventPut
	EventDelete = kv.EventDelete
	OpPut       = kv.OpPut
	OpDelete    = kv.OpDelete
)

// Errors returned by every Store; test with errors.Is.
var (
	// ErrNotFound means that the key does not exist.
	ErrNotFound = kv.ErrNotFound
	// ErrConflict means that a conditional write failed and wrote nothing.
	ErrConflict = kv.ErrConflict
	// ErrUnavailable means that etcd could not be reached in time. A write may
	// or may not have been applied.
	ErrUnavailable = kv.ErrUnavailable
	// ErrDenied means that the client's etcd user does not exist or lacks the
	// required permission.
	ErrDenied = kv.ErrDenied
	// ErrClosed means that the Store has been closed.
	ErrClosed = kv.ErrClosed
)
