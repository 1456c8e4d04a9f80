package table

import (
	"sync/atomic"
	"time"
)

// Row holds an object written by a source, and its reconciliation status. The
// object is immutable: an update replaces the row. A status update is not a
// table change and does not wake table watchers; see Table.Answers. Do not
// compare rows by pointer: the large tables return a copy on each read.
type Row[T any] struct {
	Object T
	since  int64 // write time, in Unix nanoseconds
	result atomic.Pointer[Status]
	// cell replaces since and result in a packed table, where a Row is a copy.
	cell *cell
}

// StatusKind is a row's reconciliation state.
type StatusKind string

// Reconciliation states. A row is pending until the table's reconciler reports
// success or an error.
const (
	Pending StatusKind = "pending"
	Done    StatusKind = "done"
	Failed  StatusKind = "error"
)

// Status is the result of applying a row to its target.
type Status struct {
	Kind  StatusKind `json:"kind"`
	Error string     `json:"error,omitempty"`
	At    time.Time  `json:"at,omitzero"`
}

// NewRow returns a row that is pending reconciliation.
func NewRow[T any](object T) *Row[T] { return &Row[T]{Object: object, since: time.Now().UnixNano()} }

// IsNew returns true only if the row replaces nothing that an open change iterator
// has reported: neither a row, nor one whose deletion it has yet to report. It may
// be false for any row.
func (r *Row[T]) IsNew() bool { return r.cell != nil && r.cell.version&newKey != 0 }

// Status returns the row's reconciliation status.
func (r *Row[T]) Status() Status {
	if answer := r.status().Load(); answer != nil {
		return *answer
	}
	return Status{Kind: Pending, At: time.Unix(0, r.since)}
}

// Answer sets the row's reconciliation status. After updating a batch of rows,
// the reconciler must call Table.Answered.
func (r *Row[T]) Answer(s *Status) { r.status().Store(s) }

func (r *Row[T]) status() *atomic.Pointer[Status] {
	if r.cell != nil {
		return &r.cell.result
	}
	return &r.result
}
