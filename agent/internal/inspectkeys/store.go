package inspectkeys

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/kvstore"
	"causeway/observe/api"
	"causeway/policy"
	"causeway/policy/inspection"
)

// Prefix is the etcd key prefix of Secrets and ReferenceGrants in a cluster
// without Kubernetes. Peers cannot read it.
const Prefix = kvstore.PrivatePrefix + "policy/keys/"

// Store is the source of keys in a cluster without Kubernetes.
type Store struct {
	Etcd          kvstore.Store
	Cluster, Node string
	// Rules returns the rules that apply to this node's pods.
	Rules func() []*policy.Inspection
}

// Keys implements inspection.Source.
func (s *Store) Keys(ctx context.Context, request inspection.Request) (inspection.Response, error) {
	return inspection.Provide(ctx, s, s.Node, s.Rules(), request, time.Now())
}

// Watch calls changed after each change, until ctx ends.
func (s *Store) Watch(ctx context.Context, changed func()) {
	for range s.Etcd.Watch(ctx, Prefix) {
		changed()
	}
}

// Secret implements inspection.Objects.
func (s *Store) Secret(ctx context.Context, namespace, name string) (map[string][]byte, error) {
	ref := policy.Ref{Kind: inspection.KindSecret, Namespace: namespace, Name: name}
	if ref == inspection.RootRef {
		return nil, inspection.Rejection("policies cannot use the inspection root")
	}
	return s.items(ctx, ref)
}

func (s *Store) items(ctx context.Context, ref policy.Ref) (items map[string][]byte, err error) {
	switch entry, err := s.Etcd.Get(ctx, Prefix+ref.Path()); {
	case errors.Is(err, kvstore.ErrNotFound):
		return nil, inspection.ErrNotFound
	case err != nil:
		return nil, err
	case json.Unmarshal(entry.Value, &items) != nil:
		return nil, inspection.Rejection("the stored Secret is damaged: apply it again")
	}
	return items, nil
}

// Grants implements inspection.Objects.
func (s *Store) Grants(ctx context.Context, namespace string) (all []inspection.Grant, err error) {
	entries, err := s.Etcd.List(ctx, Prefix+inspection.KindGrant+"/"+namespace+"/")
	for _, entry := range entries {
		var g inspection.Grant
		if json.Unmarshal(entry.Value, &g) == nil {
			all = append(all, g)
		}
	}
	return all, err
}

// Root implements inspection.Objects.
func (s *Store) Root(ctx context.Context) (*inspection.Root, error) {
	items, err := s.items(ctx, inspection.RootRef)
	if errors.Is(err, inspection.ErrNotFound) {
		if err = s.createRoot(ctx); err == nil {
			items, err = s.items(ctx, inspection.RootRef)
		}
	}
	if err != nil {
		return nil, err
	}
	return inspection.ParseRoot(items["tls.crt"], items["tls.key"])
}

func (s *Store) createRoot(ctx context.Context) error {
	cert, key, err := inspection.NewRoot(s.Cluster, time.Now())
	if err != nil {
		return err
	}
	value, err := json.Marshal(map[string][]byte{"tls.crt": cert, "tls.key": key})
	if err != nil {
		return err
	}
	name := Prefix + inspection.RootRef.Path()
	err = s.Etcd.Txn(ctx, []kvstore.Condition{{Key: name}}, []kvstore.Op{{Kind: kvstore.OpPut, Key: name, Value: value}})
	if errors.Is(err, kvstore.ErrConflict) {
		return nil // Another node was first.
	}
	return err
}

// Apply stores objects, or with dryRun only compares them.
func (s *Store) Apply(
	ctx context.Context, objects []inspection.Applied, dryRun bool,
) (results []api.PolicyResult, err error) {
	for _, o := range objects {
		action := "configured"
		switch entry, err := s.Etcd.Get(ctx, Prefix+o.Path()); {
		case errors.Is(err, kvstore.ErrNotFound):
			action = "created"
		case err != nil:
			return nil, err
		case bytes.Equal(entry.Value, o.Value):
			action = "unchanged"
		}
		if action != "unchanged" && !dryRun {
			if err := s.Etcd.Put(ctx, Prefix+o.Path(), o.Value); err != nil {
				return nil, fmt.Errorf("storing %s: %w", o.Ref, err)
			}
		}
		o.Cluster = s.Cluster
		results = append(results, api.PolicyResult{Ref: o.Ref, Action: action})
	}
	return results, nil
}

// Find fails unless all objects exist.
func (s *Store) Find(ctx context.Context, objects []inspection.Applied) error {
	for _, o := range objects {
		if _, err := s.Etcd.Get(ctx, Prefix+o.Path()); errors.Is(err, kvstore.ErrNotFound) {
			return api.Missing("%s not found", o.Ref)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// Delete removes objects.
func (s *Store) Delete(ctx context.Context, objects []inspection.Applied) (results []api.PolicyResult, err error) {
	for _, o := range objects {
		if err := s.Etcd.Delete(ctx, Prefix+o.Path()); err != nil {
			return nil, fmt.Errorf("deleting %s: %w", o.Ref, err)
		}
		o.Cluster = s.Cluster
		results = append(results, api.PolicyResult{Ref: o.Ref, Action: "deleted"})
	}
	return results, nil
}

// Named returns the object that KIND/[NAMESPACE/]NAME stands for, if the kind is
// one that a Store holds.
func Named(name string) (_ inspection.Applied, ok bool) {
	kind, rest, _ := strings.Cut(name, "/")
	namespace, name, qualified := strings.Cut(rest, "/")
	if !qualified {
		namespace = "default"
		name = rest
	}
	for _, known := range []string{inspection.KindSecret, inspection.KindGrant} {
		// In "secret/a", the first part is a policy's namespace.
		if kind == known || (qualified && strings.EqualFold(kind, known)) {
			return inspection.Applied{Kind: known, Namespace: namespace, Name: name}, true
		}
	}
	return inspection.Applied{}, false
}
