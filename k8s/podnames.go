package k8s

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"causeway/k8s/internal/watch"
)

const (
	// maxNamedServices limits the Services that one SVID names.
	maxNamedServices = 16
	podNodeIndex     = "node"
)

// PodNames knows the DNS names of the Services that select each pod.
type PodNames struct {
	core           rest.Interface
	domain         string
	pods, services *trimmedStore
}

// PodNames returns a PodNames that knows nothing until it runs. domain is the
// cluster's DNS domain.
func (n *NodeAPI) PodNames(domain string) *PodNames {
	byNode := func(o any) ([]string, error) { return []string{o.(*corev1.Pod).Spec.NodeName}, nil }
	return &PodNames{
		core: n.core, domain: domain,
		pods:     newTrimmedStore(cache.Indexers{podNodeIndex: byNode}),
		services: newTrimmedStore(cache.Indexers{cache.NamespaceIndex: cache.MetaNamespaceIndexFunc}),
	}
}

// Run watches pods and Services until ctx ends.
func (p *PodNames) Run(ctx context.Context) {
	var watches sync.WaitGroup
	run := func(resource string, example any, store *trimmedStore) {
		kind := watch.Kind{Name: resource, Example: example, From: watch.From(p.core, resource, "", "")}
		watches.Go(func() { watch.Run(ctx, kind, store) })
	}
	run("pods", &corev1.Pod{}, p.pods)
	run("services", &corev1.Service{}, p.services)
	watches.Wait()
}

func (p *PodNames) listed() bool { return p.pods.listed.Load() && p.services.listed.Load() }

// NamesOf returns a pod's names.
func (p *PodNames) NamesOf(namespace, name, uid string) ([]string, error) {
	if !p.listed() {
		return nil, errors.New("the controller has not listed pods and Services yet, which DNS names require")
	}
	found, _, _ := p.pods.GetByKey(namespace + "/" + name) // It does not fail.
	pod, ok := found.(*corev1.Pod)
	if !ok || string(pod.UID) != uid {
		return nil, fmt.Errorf("the controller has not seen pod %s/%s yet", namespace, name)
	}
	return p.namesOf(pod), nil
}

// NamesOnNode returns the names of a node's pods, by UID.
func (p *PodNames) NamesOnNode(node string) map[string][]string {
	if !p.listed() {
		return nil
	}
	all := map[string][]string{}
	pods, _ := p.pods.ByIndex(podNodeIndex, node) // The index exists.
	for _, found := range pods {
		pod := found.(*corev1.Pod)
		all[string(pod.UID)] = p.namesOf(pod)
	}
	return all
}

// namesOf omits the short names SERVICE and SERVICE.NAMESPACE, with which a
// namespace called "com" could name any site.
func (p *PodNames) namesOf(pod *corev1.Pod) (names []string) {
	var selecting []*corev1.Service
	services, _ := p.services.ByIndex(cache.NamespaceIndex, pod.Namespace) // The index exists.
	for _, found := range services {
		s := found.(*corev1.Service)
		if len(s.Spec.Selector) > 0 && s.Spec.Type != corev1.ServiceTypeExternalName &&
			labels.ValidatedSetSelector(s.Spec.Selector).Matches(labels.Set(pod.Labels)) {
			selecting = append(selecting, s)
		}
	}
	// The oldest come first, so that a new Service displaces no name.
	slices.SortFunc(selecting, func(a, b *corev1.Service) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.Name, b.Name))
	})
	for _, s := range selecting[:min(len(selecting), maxNamedServices)] {
		name := s.Name + "." + s.Namespace + ".svc"
		names = append(names, name+"."+p.domain, name)
	}
	return names
}

// trimmedStore keeps only the fields of pods and Services that PodNames reads.
type trimmedStore struct {
	cache.Indexer
	listed atomic.Bool
}

func newTrimmedStore(indexers cache.Indexers) *trimmedStore {
	return &trimmedStore{Indexer: cache.NewIndexer(cache.MetaNamespaceKeyFunc, indexers)}
}

func (s *trimmedStore) Add(o any) error    { return s.Indexer.Add(trimForNames(o)) }
func (s *trimmedStore) Update(o any) error { return s.Indexer.Update(trimForNames(o)) }

func (s *trimmedStore) Replace(all []any, version string) error {
	trimmed := make([]any, len(all))
	for i, o := range all {
		trimmed[i] = trimForNames(o)
	}
	defer s.listed.Store(true)
	return s.Indexer.Replace(trimmed, version)
}

func trimForNames(object any) any {
	switch o := object.(type) {
	case *corev1.Pod:
		return &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Namespace: o.Namespace, Name: o.Name, UID: o.UID, Labels: o.Labels},
			Spec:       corev1.PodSpec{NodeName: o.Spec.NodeName},
		}
	case *corev1.Service:
		return &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: o.Namespace, Name: o.Name, CreationTimestamp: o.CreationTimestamp},
			Spec:       corev1.ServiceSpec{Type: o.Spec.Type, Selector: o.Spec.Selector},
		}
	}
	return object
}
