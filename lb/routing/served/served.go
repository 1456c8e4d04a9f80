// Package served records in etcd which Gateway addresses a node announces and
// serves. Agents write the records, and the controller derives the condition
// Programmed from them.
//
// A record has no lease and names no node, so that neither an agent's restart nor
// a takeover changes it. Announcements must not depend on the records.
package served

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	// Prefix and an IP are the key of a record.
	Prefix = kvstore.PrivatePrefix + "gateway/served/"
	// markKey exists once any agent has written its records. Until then, as after a loss of
	// etcd's data, a missing record means nothing.
	markKey = Prefix + "mark"
	// Value is the value of all keys.
	Value = "{}"
)

const (
	// resyncInterval is how often a node restores its records after data loss.
	resyncInterval = 10 * time.Second
	retryInterval  = 2 * time.Second
)

// ValidKey reports whether key is one that agents write.
func ValidKey(key string) bool {
	a, err := netip.ParseAddr(strings.TrimPrefix(key, Prefix))
	return key == markKey || (err == nil && a.Zone() == "" && key == keyOf(a))
}

func keyOf(a netip.Addr) string { return Prefix + a.String() }

// Records is a watcher's copy of the keys.
type Records map[string]bool

// Apply applies a batch of a watch on Prefix.
func (r Records) Apply(batch kvstore.Batch) {
	for _, e := range batch.Events {
		if e.Kind == kvstore.EventPut {
			r[e.Key] = true
		} else {
			delete(r, e.Key)
		}
	}
}

// Lacks reports whether agents write records, and there is none for a.
func (r Records) Lacks(a netip.Addr) bool { return r[markKey] && !r[keyOf(a)] }

// Report is one node's view of the announced Gateway addresses.
type Report struct {
	// Served holds those that this node records, and Unserved those that no node
	// can serve. Others holds the rest, and may repeat Served.
	Served, Unserved, Others []netip.Addr
}

// Reporter writes a node's reports to etcd.
type Reporter struct {
	store   kvstore.Store
	log     *slog.Logger
	changed chan struct{}

	mu     sync.Mutex
	report *Report // nil until the first
	// gone holds the addresses that this node served until they were removed.
	gone map[netip.Addr]bool
}

// NewReporter returns a Reporter that writes nothing until Set is called.
func NewReporter(store kvstore.Store, log *slog.Logger) *Reporter {
	return &Reporter{
		store: store, log: log, changed: make(chan struct{}, 1), gone: map[netip.Addr]bool{},
	}
}

// Set replaces the report. It never blocks.
func (r *Reporter) Set(report Report) {
	report.Served = slices.SortedFunc(slices.Values(report.Served), netip.Addr.Compare)
	r.mu.Lock()
	defer r.mu.Unlock()

	last := r.report
	if last != nil {
		for _, a := range last.Served {
			r.gone[a] = true
		}
	}

	for _, a := range slices.Concat(report.Served, report.Others) {
		delete(r.gone, a)
	}

	// Others is not compared, so that a new Gateway makes only one node read etcd.
	r.report = &Report{Served: report.Served, Unserved: report.Unserved}
	if !reflect.DeepEqual(last, r.report) {
		wait.Notify(r.changed)
	}
}

// Run writes the reports until ctx is done.
func (r *Reporter) Run(ctx context.Context) error {
	var again <-chan time.Time
	for warned := false; ; {
		select {
		case <-r.changed:
		case <-again:
		case <-ctx.Done():
			return nil
		}
		want := r.wanted()
		err := r.write(ctx, want)
		again = nil
		switch {
		case err != nil:
			if !warned && !errors.Is(err, kvstore.ErrUnavailable) && ctx.Err() == nil {
				r.log.Warn("failed to record the Gateway addresses that this node serves; retrying", "error", err)
				warned = true
			}
			again = time.After(retryInterval)
		case len(want) > 1:
			again = time.After(resyncInterval)
		}
	}
}

// wanted maps the keys that this node is responsible for to whether they exist.
func (r *Reporter) wanted() map[string]bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	want := map[string]bool{markKey: true}
	for a := range r.gone {
		want[keyOf(a)] = false
	}

	for _, a := range r.report.Unserved {
		want[keyOf(a)] = false
	}

	for _, a := range r.report.Served {
		want[keyOf(a)] = true
	}
	return want
}

func (r *Reporter) write(ctx context.Context, want map[string]bool) error {
	entries, err := r.store.List(ctx, Prefix)
	if err != nil {
		return err
	}

	has := map[string]bool{}
	for _, e := range entries {
		has[e.Key] = true
	}

	var ops []kvstore.Op
	for key, exists := range want {
		switch {
		case key == markKey || exists == has[key]:
		case exists:
			ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: []byte(Value)})
		default:
			ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: key})
		}
	}

	if !has[markKey] { // last, because it makes missing records count
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: markKey, Value: []byte(Value)})
	}

	const maxOps = 128 // see kvstore.Store.Txn
	for chunk := range slices.Chunk(ops, maxOps) {
		if err := r.store.Txn(ctx, nil, chunk); err != nil {
			return err
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	for a := range r.gone {
		if exists, handled := want[keyOf(a)]; handled && !exists {
			delete(r.gone, a)
		}
	}
	return nil
}
