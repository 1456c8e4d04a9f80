package clustermesh

import (
	"context"
	"strings"

	"github.com/cilium/statedb"

	"causeway/internal/scope"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/policy"
)

// A peer's Services, backends and shared policies count only in the imported
// namespaces. Its pods, their identities and its namespaces' labels always do:
// routing and local policies need them, and they cannot attract traffic.
//
// Narrowing the set only deletes rows, so a peer cannot delay it. Widening it needs
// the values that were ignored, which come from a second listing.

// importState tracks the entries that FollowerConfig.Import excludes.
type importState struct {
	// wake signals a call of SetImport.
	wake    chan struct{}
	ignored keySet
	secondListing
}

// secondListing reads entries again that the main watch has already delivered.
type secondListing struct {
	// listing is the second watch, or nil. stop ends it.
	listing <-chan kvstore.Batch
	stop    context.CancelFunc
}

func (s *secondListing) startListing(ctx context.Context, store kvstore.Store) {
	s.stopListing()
	ctx, s.stop = context.WithCancel(ctx)
	s.listing = store.Watch(ctx, kvstore.Prefix)
}

func (s *secondListing) stopListing() {
	if s.listing != nil {
		s.stop()
		s.listing = nil
	}
}

// SetImport replaces FollowerConfig.Import. It never blocks.
func (f *Follower) SetImport(namespaces scope.Namespaces) {
	f.mu.Lock()
	f.wantedImport = namespaces
	f.mu.Unlock()
	wait.Notify(f.imports.wake)
}

// isImported reports whether an entry may be applied.
func (f *Follower) isImported(key string) bool {
	if f.Import.All() {
		return true
	}
	namespace, limited := importNamespace(f.Cluster, key)
	return !limited || f.Import.Has(namespace)
}

// importNamespace returns the namespace of an entry that the import scope limits.
// It is empty for a cluster-wide policy. Decoding checks that a value is for
// the namespace in its key.
func importNamespace(cluster, key string) (namespace string, limited bool) {
	rest, ok := strings.CutPrefix(key, lb.ServicesPrefix(cluster))
	if !ok {
		rest, ok = strings.CutPrefix(key, lb.SlicesPrefix(cluster))
	}
	if path, document := strings.CutPrefix(key, policy.ExportPrefix(cluster)); document {
		var kind string
		kind, rest, _ = strings.Cut(path, "/")
		ok = kind != policy.KindNamespace
	}
	namespace, _, _ = strings.Cut(rest, "/")
	return namespace, ok
}

// ignore removes an entry that is not imported, and remembers that it exists.
func (f *Follower) ignore(txn statedb.WriteTxn, key string) {
	f.delete(txn, key)
	f.imports.ignored.add(key)
}

// applyImport changes the import scope to that of SetImport.
func (f *Follower) applyImport(ctx context.Context) {
	f.mu.Lock()
	wanted := f.wantedImport
	f.mu.Unlock()
	if wanted == f.Import {
		return
	}

	if widens := wanted.Intersect(f.Import) != wanted; widens && len(f.imports.ignored) > 0 {
		f.imports.startListing(ctx, f.Store)
	}

	f.Import = wanted
	txn := f.writeTxn()
	defer txn.Abort()
	for key := range f.importableKeys(txn) {
		if !f.isImported(key) {
			f.accepted.add(key) // A policy that the enforcer has restored has a row too.
			f.ignore(txn, key)
		}
	}
	f.commit(txn)
	f.report(kvstore.Batch{})
}

// importableKeys returns the keys of the cluster's Services, slices and documents
// that have rows.
func (f *Follower) importableKeys(txn statedb.ReadTxn) map[string]struct{} {
	t := f.Tables
	keys := map[string]struct{}{}
	for row := range t.Services.Prefix(txn, t.Services.ByKey(f.Cluster+"/")) {
		keys[lb.ServiceKey(f.Cluster, row.Object.Name)] = struct{}{}
	}

	for b := range t.EachListed(txn) {
		if b.Cluster == f.Cluster {
			keys[lb.SliceKey(f.Cluster, b.Service, b.Slice)] = struct{}{}
		}
	}

	for row := range t.Documents.Prefix(txn, t.Documents.ByKey(f.Cluster+"/")) {
		keys[policy.ExportPrefix(f.Cluster)+row.Object.Path()] = struct{}{}
	}
	return keys
}

func (f *Follower) isNewlyImported(key string) bool {
	return f.imports.ignored.has(key) && f.isImported(key)
}

// applyAgain applies the entries of a second listing that are still missing.
// Any that the main watch has changed or deleted since then no longer are.
func (f *Follower) applyAgain(from *secondListing, isMissing func(key string) bool, batch kvstore.Batch, open bool) {
	if !open || batch.Listed {
		from.stopListing()
	}
	w := f.newBatchWriter()
	defer w.abort()
	for c := range changesOf(batch) {
		if c.Kind == kvstore.EventPut && isMissing(c.Key) {
			f.put(w.txnFor(c), c.Key, c.Value)
		}
	}
	f.commit(w.txn)
	f.report(kvstore.Batch{})
}
