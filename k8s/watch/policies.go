package watch

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"

	"causeway/internal/helmvalues"
	"causeway/internal/wait"
	"causeway/policy"
	"causeway/policy/manifest"
)

// Policies syncs network policies, and the objects they refer to, from
// Kubernetes into the document table. Rows are retained while the API server is
// unavailable.
type Policies struct {
	s      *Source
	client dynamic.Interface
	kinds  map[string]*policyKind
	// always has the kinds that are not watched on demand.
	always []*policyKind
	cilium *ciliumWatch // nil unless its mode is followed
	plugin *pluginWatch // likewise
	// chained is true if another CNI plugin provides the pod network.
	chained bool

	mu sync.Mutex
	// known holds the state that Tell needs for each policy.
	known map[policy.Ref]knownPolicy
}

// onDemand lists the kinds that are watched only while a policy refers to them,
// because they are numerous and change often.
var onDemand = []manifest.Type{
	{Kind: policy.KindNode, Resource: "nodes", Versions: []string{"v1"}},
	{Kind: policy.KindService, Resource: "services", Versions: []string{"v1"}, Namespaced: true},
}

// Policies makes Run watch policies as well. Pod labels are then withheld until
// UseLabels is called.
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
		p.watchAlways(t)
	}
	for _, t := range manifest.PluginTypes {
		if t.Translated() {
			p.watchAlways(t.Type).plugin = &t
		}
	}
	s.policies = p
	s.pods.labelsPending = true
	return p, nil
}

// WatchPlugins adds the policy kinds of other CNI plugins. Call it before Run.
func (p *Policies) WatchPlugins() {
	p.chained = true
	for _, t := range manifest.PluginTypes {
		if !t.Translated() { // Those are watched in every mode.
			p.watchAlways(t.Type).plugin = &t
		}
	}
}

func (p *Policies) watchAlways(t manifest.Type) *policyKind {
	k := newPolicyKind(p, t)
	k.demand.hold(true)
	p.kinds[t.Kind] = k
	p.always = append(p.always, k)
	return k
}

func (p *Policies) run(ctx context.Context, tasks *errgroup.Group) {
	for _, k := range p.kinds {
		tasks.Go(func() error { k.run(ctx); return nil })
	}
	if p.cilium != nil {
		p.cilium.run(ctx, tasks, p.s)
	}
	if p.plugin != nil {
		p.plugin.run(ctx, tasks, p.s)
	}
}

// Listed reports whether the initial sync of policies and Services is complete.
func (p *Policies) Listed() bool {
	for _, k := range p.always {
		if !k.listed.Load() {
			return false
		}
	}
	return wait.IsClosed(p.s.synced)
}

// Follow starts watching the given kinds and reports whether all have been
// listed.
func (p *Policies) Follow(kinds map[string]bool) (listed bool) {
	listed = true
	for kind, needed := range kinds {
		if needed {
			running := p.kinds[kind].demand.touch()
			listed = listed && running && p.kinds[kind].listed.Load()
		}
	}
	return listed
}

// Keep names the kinds that enforced policies refer to. The watches on other
// Nodes and Services end a minute after the last Follow.
func (p *Policies) Keep(kinds map[string]bool) {
	for _, t := range onDemand {
		p.kinds[t.Kind].demand.hold(kinds[t.Kind])
	}
}

// ErrForbidden means that the agent lacks RBAC permission to read policies.
var ErrForbidden = helmvalues.Errorf("the agent lacks the RBAC permission to list them: %v", helmvalues.Reapply())

// Await blocks until policy can be evaluated for a new pod. A pod may be seen
// before its namespace or, after an API server outage, before the policies
// created during the outage.
func (p *Policies) Await(ctx context.Context, namespace string, exists bool) error {
	t := p.s.cfg.Tables
	ref := policy.Ref{Cluster: p.s.cfg.Cluster, Kind: policy.KindNamespace, Name: namespace}
	for {
		var why error
		if _, _, ok := t.Documents.Get(t.DB.ReadTxn(), t.Documents.ByKey(ref.Key())); exists && !ok {
			why = fmt.Errorf("namespace %s is not known yet", namespace)
		}
		for _, kind := range p.always {
			switch err := kind.failure(); {
			case apierrors.IsForbidden(err):
				return ErrForbidden
			case err != nil && p.s.Status().Connected:
				why = fmt.Errorf("%s are not being watched yet: %w", kind.name(), err)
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

// IsBehind queries the API server and reports whether the table is out of date.
func (p *Policies) IsBehind(ctx context.Context) (bool, error) {
	for _, k := range p.always {
		list, err := k.list(ctx, metav1.ListOptions{})
		if apierrors.IsNotFound(err) {
			list = &unstructured.UnstructuredList{}
			err = nil
		}
		if err != nil {
			return false, fmt.Errorf("listing %s: %w", k.name(), err)
		}
		remote := map[string]policy.ID{}
		local := map[string]policy.ID{}
		for i := range list.Items {
			d, _ := k.document(&list.Items[i])
			remote[d.Key()] = d.Version()
		}
		for _, d := range k.rows() {
			local[d.Key()] = d.Version()
		}
		if !maps.Equal(remote, local) {
			return true, nil
		}
	}
	return false, nil
}
