package nodeauth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s"
	"causeway/k8s/internal/watch"
)

const (
	// maxNamedServices limits the Services that one SVID names, besides that of the
	// pod's subdomain.
	maxNamedServices = 16
	podNodeIndex     = "node"
	// subdomainTimeout leaves time to sign before the agent gives up.
	subdomainTimeout = 3 * time.Second
)

// PodNames knows the DNS names of the Services that select each pod.
type PodNames struct {
	// Cluster is the label in a pod's own clusterset.local name. Set it before Run.
	Cluster string

	core, mcs               rest.Interface
	domain                  string
	pods, services, exports *trimmedStore
}

// PodNames returns a PodNames that knows nothing until it runs. domain is the
// cluster's DNS domain.
func (n *NodeAPI) PodNames(domain string) *PodNames {
	byNode := func(o any) ([]string, error) { return []string{o.(*corev1.Pod).Spec.NodeName}, nil }
	return &PodNames{
		core: n.core, mcs: n.mcs, domain: domain,
		pods:     newTrimmedStore(cache.Indexers{podNodeIndex: byNode}),
		services: newTrimmedStore(cache.Indexers{cache.NamespaceIndex: cache.MetaNamespaceIndexFunc}),
		exports:  newTrimmedStore(nil),
	}
}

// Run watches pods, Services and ServiceExports until ctx ends.
func (p *PodNames) Run(ctx context.Context) {
	var watches sync.WaitGroup
	run := func(resource string, example any, store *trimmedStore) {
		kind := watch.Kind{Name: resource, Example: example, From: watch.From(p.core, resource, "", "")}
		watches.Go(func() { watch.Run(ctx, kind, store) })
	}
	run("pods", &corev1.Pod{}, p.pods)
	run("services", &corev1.Service{}, p.services)
	const exports = v1beta1.ServiceExportPluralName
	watch.Run(ctx, watch.Kind{
		Name: exports, Example: &v1beta1.ServiceExport{}, From: watch.From(p.mcs, exports, "", ""),
		CRD: exports + "." + v1beta1.GroupName, CRDClient: p.core, EmptyIfAbsent: true, ListFirst: true,
	}, p.exports)
	watches.Wait()
}

func (p *PodNames) listed() bool {
	return p.pods.listed.Load() && p.services.listed.Load() && p.exports.listed.Load()
}

// NamesOf returns a pod's names.
func (p *PodNames) NamesOf(namespace, name, uid string) ([]string, error) {
	if !p.listed() {
		return nil, errors.New("the controller has not listed pods, Services and ServiceExports yet, " +
			"which DNS names require: if this lasts, check the ClusterRole causeway-svid-dns-names")
	}
	found, _, _ := p.pods.GetByKey(namespace + "/" + name) // It does not fail.
	pod, ok := found.(*corev1.Pod)
	if !ok || !k8s.HasUID(pod, uid) {
		return nil, fmt.Errorf("the controller has not seen pod %s/%s yet", namespace, name)
	}
	return p.namesOf(pod, p.withSubdomain(pod, p.selecting(pod))), nil
}

// NamesOnNode returns the names of a node's pods, by UID. A static pod has two UIDs.
func (p *PodNames) NamesOnNode(node string) map[string][]string {
	if !p.listed() {
		return nil
	}
	all := map[string][]string{}
	pods, _ := p.pods.ByIndex(podNodeIndex, node) // The index exists.
	for _, found := range pods {
		pod := found.(*corev1.Pod)
		names := p.namesOf(pod, p.selecting(pod))
		all[string(pod.UID)] = names

		// An annotation must not replace the names of another pod.
		if _, taken := all[k8s.RuntimeUID(pod)]; !taken {
			all[k8s.RuntimeUID(pod)] = names
		}
	}
	return all
}

// namingService is a Service that selects a pod.
type namingService struct {
	*corev1.Service
	exported bool
}

func selectsPod(s *corev1.Service, pod *corev1.Pod) bool {
	return len(s.Spec.Selector) > 0 && s.Spec.Type != corev1.ServiceTypeExternalName &&
		labels.ValidatedSetSelector(s.Spec.Selector).Matches(labels.Set(pod.Labels))
}

// selecting uses neither EndpointSlices nor an export's status: a pod has its
// first SVID before it has an IP.
func (p *PodNames) selecting(pod *corev1.Pod) (all []namingService) {
	services, _ := p.services.ByIndex(cache.NamespaceIndex, pod.Namespace) // The index exists.
	for _, found := range services {
		if s := found.(*corev1.Service); selectsPod(s, pod) {
			_, exported, _ := p.exports.GetByKey(s.Namespace + "/" + s.Name) // It does not fail.
			all = append(all, namingService{s, exported})
		}
	}
	return all
}

// withSubdomain asks the API server for the Service of a pod's subdomain and its
// export, if the watches have not delivered them. They are created together with
// a StatefulSet, and a database loads its first SVID at once. After an error, the
// watches cause a reissue.
func (p *PodNames) withSubdomain(pod *corev1.Pod, all []namingService) []namingService {
	if pod.Spec.Subdomain == "" {
		return all
	}
	ctx, cancel := context.WithTimeout(context.Background(), subdomainTimeout)
	defer cancel()
	get := func(client rest.Interface, resource string) rest.Result {
		return client.Get().Namespace(pod.Namespace).Resource(resource).Name(pod.Spec.Subdomain).Do(ctx)
	}
	i := slices.IndexFunc(all, func(s namingService) bool { return s.Name == pod.Spec.Subdomain })
	if i < 0 {
		s := &corev1.Service{}
		if get(p.core, "services").Into(s) != nil || !selectsPod(s, pod) {
			return all
		}
		i = len(all)
		all = append(all, namingService{Service: s})
	}
	all[i].exported = all[i].exported || get(p.mcs, v1beta1.ServiceExportPluralName).Error() == nil
	return all
}

// namesOf omits the short names SERVICE and SERVICE.NAMESPACE, with which a
// namespace called "com" could name any site.
func (p *PodNames) namesOf(pod *corev1.Pod, services []namingService) (names []string) {
	// The oldest come first, so that a new Service displaces no name.
	slices.SortFunc(services, func(a, b namingService) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.Name, b.Name))
	})
	for i, s := range services {
		// DNS has a record for a pod's hostname under the same condition.
		host := pod.Spec.Hostname
		own := host != "" && pod.Spec.Subdomain == s.Name && s.Spec.ClusterIP == corev1.ClusterIPNone
		if i >= maxNamedServices && !own {
			continue
		}
		name := s.Name + "." + s.Namespace + ".svc"
		names = append(names, name+"."+p.domain, name)
		if own {
			names = append(names, host+"."+name+"."+p.domain, host+"."+name)
		}
		if s.exported {
			names = append(names, name+".clusterset.local")
		}
		if s.exported && own && p.Cluster != "" {
			names = append(names, host+"."+p.Cluster+"."+name+".clusterset.local")
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return len(name) > validation.DNS1123SubdomainMaxLength })
}

// trimmedStore keeps only the fields that PodNames reads.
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
		pod := &corev1.Pod{
			Namespace: o.Namespace, Name: o.Name, UID: o.UID, Labels: o.Labels,
			Spec: corev1.PodSpec{NodeName: o.Spec.NodeName, Hostname: o.Spec.Hostname, Subdomain: o.Spec.Subdomain},
		}
		if k8s.MirrorUID(o) != "" {
			pod.Annotations = map[string]string{corev1.MirrorPodAnnotationKey: k8s.RuntimeUID(o)}
		}
		return pod
	case *corev1.Service:
		return &corev1.Service{
			Namespace: o.Namespace, Name: o.Name, CreationTimestamp: o.CreationTimestamp,
			Spec: corev1.ServiceSpec{Type: o.Spec.Type, Selector: o.Spec.Selector, ClusterIP: o.Spec.ClusterIP},
		}
	case *v1beta1.ServiceExport:
		return &metav1.ObjectMeta{Namespace: o.Namespace, Name: o.Name}
	}
	return object
}
