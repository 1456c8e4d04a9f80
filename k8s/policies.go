package k8s

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"

	"causeway/policy"
	"causeway/policy/manifest"
)

// Policies writes Kubernetes' network policies, and what they refer to, into the table of
// documents. When the API server is away the rows stay.
type Policies struct {
	s      *Source
	client dynamic.Interface
	kinds  map[string]*policyKind

	mu sync.Mutex
	// known is what Tell needs of each policy.
	known map[policy.Ref]knownPolicy
}

// onDemand are followed once a policy refers to them: they are many, and change often.
var onDemand = []manifest.Type{
	{Kind: policy.KindNode, Resource: "nodes", Versions: []string{"v1"}},
	{Kind: policy.KindService, Resource: "services", Versions: []string{"v1"}, Namespaced: true},
}

// Policies has Run follow them too. The labels of pods wait for UseLabels from then on.
func (s *Source) Policies() (*Policies, error) {
	client, err := dynamic.NewForConfig(s.rest)
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	p := &Policies{s: s, client: client, kinds: map[string]*policyKind{}, known: map[policy.Ref]knownPolicy{}}
	for _, t := range onDemand {
		p.kinds[t.Kind] = newPolicyKind(p, t)
	}
	for _, t := range manifest.Types {
		p.kinds[t.Kind] = newPolicyKind(p, t)
		p.kinds[t.Kind].want()
	}
	s.policies, s.pods.held = p, true
	return p, nil
}

func (p *Policies) run(ctx context.Context, tasks *errgroup.Group) {
	for _, k := range p.kinds {
		tasks.Go(func() error { k.run(ctx); return nil })
	}
}

// Listed tells whether the tables have had all policies, and all Services.
func (p *Policies) Listed() bool {
	for _, t := range manifest.Types {
		if !p.kinds[t.Kind].listed.Load() {
			return false
		}
	}
	return closed(p.s.synced)
}

// Follow has objects of some kinds followed from now on, and tells whether they have been listed.
func (p *Policies) Follow(kinds map[string]bool) (listed bool) {
	listed = true
	for kind, needed := range kinds {
		if needed {
			p.kinds[kind].want()
			listed = listed && p.kinds[kind].listed.Load()
		}
	}
	return listed
}

// ErrForbidden says that the agent may not read policies.
var ErrForbidden = errors.New("the agent may not list them: clustermesh upgrade gives it the right")

// Await returns when a new pod can be judged. After the API server was away a pod may be
// heard of before the policies that came meanwhile, and any pod before its namespace.
func (p *Policies) Await(ctx context.Context, namespace string, exists bool) error {
	t, ref := p.s.cfg.Tables, policy.Ref{Cluster: p.s.cfg.Cluster, Kind: policy.KindNamespace, Name: namespace}
	for {
		var why error
		if _, _, ok := t.Documents.Get(t.DB.ReadTxn(), t.Documents.ByKey(ref.Key())); exists && !ok {
			why = fmt.Errorf("namespace %s is not known yet", namespace)
		}
		for _, kind := range manifest.Types {
			switch err := p.kinds[kind.Kind].failure(); {
			case apierrors.IsForbidden(err):
				return ErrForbidden
			case err != nil && p.s.Status().Connected:
				why = fmt.Errorf("%s are not followed yet: %w", kind.Resource, err)
			}
		}
		if why == nil {
			return nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return why
		}
	}
}

// IsBehind asks the API server whether it has something that the table has not.
func (p *Policies) IsBehind(ctx context.Context) (bool, error) {
	for _, t := range manifest.Types {
		k := p.kinds[t.Kind]
		list, err := k.list(ctx, metav1.ListOptions{})
		if apierrors.IsNotFound(err) {
			list, err = &unstructured.UnstructuredList{}, nil
		}
		if err != nil {
			return false, fmt.Errorf("listing %s: %w", t.Resource, err)
		}
		there, here := map[string]policy.ID{}, map[string]policy.ID{}
		for i := range list.Items {
			d, _ := k.document(&list.Items[i])
			there[d.Key()] = d.Version()
		}
		for _, d := range k.rows() {
			here[d.Key()] = d.Version()
		}
		if !maps.Equal(there, here) {
			return true, nil
		}
	}
	return false, nil
}
