package policies

import (
	"context"
	"errors"
	"strings"
	"time"

	"causeway/agent/api"
	"causeway/clustermesh/table"
	"causeway/internal/kv"
	"causeway/internal/wait"
	"causeway/policy"
)

// DeclaredPrefix is the etcd key prefix of documents applied through the local
// API.
const DeclaredPrefix = kv.PrivatePrefix + "policy/declared/"

// markKey is written after the first of them. A store without it has lost them, and
// nobody has deleted them: to take it so would open every pod.
const markKey = DeclaredPrefix + "mark"

// What etcd takes in one transaction, with some room.
const mostOps, mostBytes = 128, 1400 << 10

// isDeclared tells whether a document comes from the own store.
func (v view) isDeclared(ref policy.Ref) bool {
	return ref.Cluster == v.cluster && (!v.kubernetes || ref.Kind == policy.KindConsent)
}

func (v view) declared() (all []*policy.Document) {
	for d := range below(v, v.Documents, v.cluster+"/") {
		if v.isDeclared(d.Ref) {
			all = append(all, d)
		}
	}
	return all
}

// declared is those documents, in the store.
type declared struct {
	cfg    Config
	listed chan struct{}
}

// follow has the table agree with the store until ctx ends.
func (s *declared) follow(ctx context.Context) error {
	stored, first := map[string]bool{}, true
	for batch := range s.cfg.Store.Watch(ctx, DeclaredPrefix) {
		if err := s.take(batch, stored); err != nil {
			return err
		}
		if first && batch.Listed {
			first = false
			close(s.listed)
		}
		for !stored[markKey] && s.refill(ctx) != nil && wait.Sleep(ctx, time.Second) {
		}
	}
	return nil
}

func (s *declared) take(batch kv.Batch, stored map[string]bool) error {
	v := s.cfg.view()
	txn := v.DB.WriteTxn(v.Documents)
	defer txn.Commit()
	for _, e := range batch.Events {
		if e.Kind == kv.EventDelete {
			delete(stored, e.Key)
			continue
		}
		if stored[e.Key] = true; e.Key == markKey {
			continue
		}
		d, err := policy.DecodeDocument(v.cluster, strings.TrimPrefix(e.Key, DeclaredPrefix), e.Value)
		if err != nil || !v.isDeclared(d.Ref) {
			s.cfg.Log.Warn("entry rejected", "key", e.Key, "reason", err)
		} else if _, err := table.Put(txn, v.Documents, d, table.Equal); err != nil {
			return err
		}
	}
	v.read = txn
	for _, d := range v.declared() {
		if stored[markKey] && !stored[DeclaredPrefix+d.Path()] {
			if err := table.Remove(txn, v.Documents, d.Key()); err != nil {
				return err
			}
		}
	}
	return nil
}

// refill gives a store that has lost the documents those that this node has.
func (s *declared) refill(ctx context.Context) error {
	var ops []kv.Op
	for _, d := range s.cfg.view().declared() {
		ops = append(ops, puts(d)...)
	}
	if len(ops) == 0 {
		return nil
	}
	err := commit(ctx, s.cfg.Store, []kv.Condition{{Key: markKey}}, append(ops, mark))
	if errors.Is(err, kv.ErrConflict) {
		return nil // Another node has.
	}
	return err
}

var mark = kv.Op{Kind: kv.OpPut, Key: markKey, Value: []byte("{}")}

func puts(d *policy.Document) []kv.Op {
	ops := deletes(d.Ref)
	ops[1].Kind, ops[1].Value = kv.OpPut, d.Encode()
	if d.Exported() {
		ops[0].Kind, ops[0].Value = kv.OpPut, ops[1].Value
	}
	return ops
}

// deletes has what other clusters read first: if only that is done, it is done again.
func deletes(ref policy.Ref) []kv.Op {
	return []kv.Op{
		{Kind: kv.OpDelete, Key: policy.ExportPrefix(ref.Cluster) + ref.Path()},
		{Kind: kv.OpDelete, Key: DeclaredPrefix + ref.Path()},
	}
}

// commit does ops in as few transactions as etcd takes.
func commit(ctx context.Context, store kv.Store, conditions []kv.Condition, ops []kv.Op) error {
	for len(ops) > 0 {
		n := 1
		for size := len(ops[0].Value); n < min(len(ops), mostOps); n++ {
			if size += len(ops[n].Value); size > mostBytes {
				break
			}
		}
		if err := store.Txn(ctx, conditions, ops[:n]); err != nil {
			return err
		}
		ops = ops[n:]
	}
	return nil
}

// list returns what the store has now.
func (s *declared) list(ctx context.Context) (map[policy.Ref]policy.Document, error) {
	entries, err := s.cfg.Store.List(ctx, DeclaredPrefix)
	if err != nil {
		return nil, err
	}
	all, marked := map[policy.Ref]policy.Document{}, false
	for _, e := range entries {
		marked = marked || e.Key == markKey
		if d, err := policy.DecodeDocument(s.cfg.Node.Cluster, strings.TrimPrefix(e.Key, DeclaredPrefix), e.Value); err == nil {
			all[d.Ref] = d
		}
	}
	if !marked && len(s.cfg.view().declared()) > 0 {
		return nil, api.Unavailable("etcd lost the policies and they are being restored: try again in a moment")
	}
	return all, nil
}

func checkSizes(documents []policy.Document) error {
	for _, d := range documents {
		if size := len(d.Encode()); size > mostBytes {
			return api.Invalid("%s has %d bytes, but the limit is %d: split it into several policies", d.Ref, size, mostBytes)
		}
	}
	return nil
}

func (s *declared) apply(ctx context.Context, documents ...policy.Document) (results []api.PolicyResult, err error) {
	there, err := s.list(ctx)
	if err != nil {
		return nil, err
	}
	var ops []kv.Op
	for _, d := range documents {
		action := "created"
		if old, ok := there[d.Ref]; ok && old.Version() == d.Version() {
			action = "unchanged"
		} else if ops = append(ops, puts(&d)...); ok {
			action = "configured"
		}
		results = append(results, api.PolicyResult{Ref: d.Ref, Action: action})
	}
	return results, commit(ctx, s.cfg.Store, nil, append([]kv.Op{mark}, ops...))
}

// delete removes the one document that each name means: [KIND/][NAMESPACE/]NAME.
func (s *declared) delete(ctx context.Context, names ...string) (results []api.PolicyResult, err error) {
	there, err := s.list(ctx)
	if err != nil {
		return nil, err
	}
	meant := map[string][]policy.Ref{}
	for ref := range there {
		for _, name := range namesOf(ref) {
			meant[strings.ToLower(name)] = append(meant[strings.ToLower(name)], ref)
		}
	}
	var ops []kv.Op
	for _, name := range names {
		switch refs := meant[strings.ToLower(name)]; len(refs) {
		case 0:
			return nil, api.Missing("%.300q not found; see clustermesh policy status", name)
		case 1:
			ops, results = append(ops, deletes(refs[0])...), append(results, api.PolicyResult{Ref: refs[0], Action: "deleted"})
		default:
			return nil, api.Conflict("%s is ambiguous: specify %s or %s", name, namesOf(refs[0])[0], namesOf(refs[1])[0])
		}
	}
	return results, commit(ctx, s.cfg.Store, nil, ops)
}

// namesOf returns what people may call a document, its full name first.
func namesOf(ref policy.Ref) []string {
	short := strings.TrimPrefix(ref.Namespace+"/"+ref.Name, "/")
	names := []string{ref.Kind + "/" + short, short}
	if ref.Namespace == "default" {
		names = append(names, ref.Kind+"/"+ref.Name, ref.Name)
	}
	return names
}
