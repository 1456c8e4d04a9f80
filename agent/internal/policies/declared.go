package policies

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/kvstore"
	"causeway/kvstore/batch"
	"causeway/kvstore/durable"
	"causeway/kvstore/standing"
	"causeway/observe/api"
	"causeway/policy"
	"causeway/policy/policyset"
)

// DeclaredPrefix is the etcd key prefix of documents applied through the local
// API.
const DeclaredPrefix = policyset.Prefix

// isDeclared reports whether a document was applied through the local API.
func (v view) isDeclared(ref policy.Ref) bool {
	return ref.Cluster == v.cluster && (!v.kubernetes || ref.Kind == policy.KindConsent)
}

func (v view) declared() (all []*policy.Document) {
	for d := range withPrefix(v, v.Documents, v.cluster+"/") {
		if v.isDeclared(d.Ref) {
			all = append(all, d)
		}
	}
	return all
}

// declaredStore keeps the documents applied through the local API in a durable set.
type declaredStore struct {
	cfg Config
	set *durable.Set
	// listed is closed once the table has etcd's documents.
	listed     chan struct{}
	markListed func()
	// inTable is the copy that the table has. changed, if set, is called after each new one.
	inTable atomic.Pointer[durable.Copy]
	changed func()
	// invalid has the paths in that copy whose values were rejected.
	invalid sync.Map
}

func newDeclaredStore(cfg Config) *declaredStore {
	s := &declaredStore{cfg: cfg, listed: make(chan struct{})}
	s.markListed = sync.OnceFunc(func() { close(s.listed) })
	s.inTable.Store(&durable.Copy{})

	layout := policyset.Layout(cfg.Node.Cluster)
	if cfg.Kubernetes != nil {
		layout.Valid = policyset.IsConsent
	} else {
		layout.Summarize = func(c durable.Copy) kvstore.Op { return policyset.LocalNamespaces(cfg.Node.Cluster, c) }
	}
	s.set = durable.New(durable.Config{Layout: layout, Store: cfg.Store, Changed: s.adopt, Now: cfg.Now, Log: cfg.Log})
	return s
}

func (s *declaredStore) adopt(c durable.Copy, state standing.State) {
	if err := s.setTable(c); err != nil {
		s.cfg.Log.Error("failed to apply the policies", "error", err)
		return
	}
	if state.IsListed() {
		s.markListed()
	}
	if s.changed != nil {
		s.changed()
	}
}

// setTable applies a copy. An invalid document keeps its last version.
func (s *declaredStore) setTable(c durable.Copy) error {
	v := s.cfg.view()
	before := s.inTable.Load()
	values := c.Values()
	txn := v.DB.WriteTxn(v.Documents)
	defer txn.Abort()

	for path, value := range values {
		if bytes.Equal(value, before.Entries[path].Value) {
			continue
		}
		d, err := policy.DecodeDocument(v.cluster, path, value)
		if err != nil {
			s.cfg.Log.Warn("entry rejected", "key", DeclaredPrefix+path, "reason", err)
			s.invalid.Store(path, true)
			continue
		}
		s.invalid.Delete(path)
		if _, err := table.Put(txn, v.Documents, d, table.Equal); err != nil {
			return err
		}
	}

	v.read = txn
	for _, d := range v.declared() {
		if _, ok := values[d.Path()]; ok {
			continue
		}
		s.invalid.Delete(d.Path())
		if err := table.Remove(txn, v.Documents, d.Key()); err != nil {
			return err
		}
	}

	txn.Commit()
	s.inTable.Store(&c)
	return nil
}

// isInvalid reports whether the table has an earlier version of a document than the set.
func (s *declaredStore) isInvalid(path string) bool {
	_, invalid := s.invalid.Load(path)
	return invalid
}

// problems describes the policies that etcd has lost and does not get back.
func (s *declaredStore) problems() problem.List {
	if s.set.BothCopiesLost() {
		return problem.List{problem.New(problem.Policy, "%s", s.copiesLostMessage())}
	}
	if err := s.set.Failure(); err != nil {
		return problem.List{problem.New(problem.Policy,
			"etcd lacks policies that this node has, and rejects them: %v", err)}
	}
	return nil
}

func (s *declaredStore) copiesLostMessage() string {
	return fmt.Sprintf("this node and etcd have both lost the policies, so no pod starts here: start the other nodes' "+
		"agents, or restore a backup; to give up all policies, remove %s* and restart the agent", s.cfg.File)
}

// list returns the newest documents.
func (s *declaredStore) list(ctx context.Context) (map[policy.Ref]policy.Document, error) {
	c, err := s.set.Read(ctx)
	if err != nil {
		return nil, err
	}

	// Any change would pass for the whole set.
	if s.set.BothCopiesLost() {
		return nil, api.Conflict("%s", s.copiesLostMessage())
	}

	all := map[policy.Ref]policy.Document{}
	for path, value := range c.Values() {
		if d, err := policy.DecodeDocument(s.cfg.Node.Cluster, path, value); err == nil {
			all[d.Ref] = d
		}
	}
	return all, nil
}

func checkSizes(documents []policy.Document) error {
	for _, d := range documents {
		if size := len(d.Encode()); size > batch.MaxBytes {
			return api.Invalid("%s has %d bytes, but the limit is %d: split it into several policies",
				d.Ref, size, batch.MaxBytes)
		}
	}
	return nil
}

// compare returns what applying the documents would do.
func (s *declaredStore) compare(
	ctx context.Context, documents ...policy.Document,
) (results []api.PolicyResult, err error) {
	existing, err := s.list(ctx)
	if err != nil {
		return nil, err
	}

	for _, d := range documents {
		action := "created"
		if old, ok := existing[d.Ref]; ok && old.Version() == d.Version() {
			action = "unchanged"
		} else if ok {
			action = "configured"
		}
		results = append(results, api.PolicyResult{Ref: d.Ref, Action: action})
	}
	return results, nil
}

func (s *declaredStore) apply(ctx context.Context, documents ...policy.Document) ([]api.PolicyResult, error) {
	results, err := s.compare(ctx, documents...)
	if err != nil {
		return nil, err
	}

	values := map[string][]byte{}
	for _, d := range documents {
		values[d.Path()] = d.Encode()
	}
	return results, s.set.Change(ctx, values)
}

// delete removes documents by name. Each [KIND/][NAMESPACE/]NAME must match
// exactly one.
func (s *declaredStore) delete(ctx context.Context, names ...string) (results []api.PolicyResult, err error) {
	existing, err := s.list(ctx)
	if err != nil {
		return nil, err
	}
	refsByName := map[string][]policy.Ref{}
	for ref := range existing {
		for _, name := range namesOf(ref) {
			refsByName[strings.ToLower(name)] = append(refsByName[strings.ToLower(name)], ref)
		}
	}
	deleted := map[string][]byte{}
	for _, name := range names {
		switch refs := refsByName[strings.ToLower(name)]; len(refs) {
		case 0:
			return nil, api.Missing("%.300q not found; see clustermesh policy status", name)
		case 1:
			deleted[refs[0].Path()] = nil
			results = append(results, api.PolicyResult{Ref: refs[0], Action: "deleted"})
		default:
			return nil, api.Conflict("%s is ambiguous: specify %s or %s",
				name, namesOf(refs[0])[0], namesOf(refs[1])[0])
		}
	}
	return results, s.set.Change(ctx, deleted)
}

// namesOf returns the names by which users may refer to a document, with the
// full name first.
func namesOf(ref policy.Ref) []string {
	short := strings.TrimPrefix(ref.Namespace+"/"+ref.Name, "/")
	names := []string{ref.Kind + "/" + short, short}
	if ref.Namespace == "default" {
		names = append(names, ref.Kind+"/"+ref.Name, ref.Name)
	}
	return names
}
