package watch

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	apiwatch "k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/k8s/internal/crdwatch"
	"causeway/k8s/internal/watch"
	"causeway/policy"
	"causeway/policy/manifest"
)

// policyKind syncs one kind of object into the documents table. It reads
// unstructured JSON, so that it sees fields unknown to this version. It is its
// reflector's store.
type policyKind struct {
	manifest.Type
	plugin  *manifest.PluginType // nil unless the kind is another CNI plugin's
	p       *Policies
	demand  *demand
	listed  atomic.Bool
	version atomic.Int32 // index of the served version in Versions
	failed  atomic.Pointer[error]
}

func newPolicyKind(p *Policies, t manifest.Type) *policyKind {
	k := &policyKind{Type: t, p: p, demand: newDemand(demandLinger)}
	k.failed.Store(new(errors.New("the API server has not responded")))
	return k
}

func (k *policyKind) failure() error { return *k.failed.Load() }

// name is unique, although plugins reuse the names of Kubernetes' resources.
func (k *policyKind) name() string {
	if k.plugin != nil {
		return k.CRDName()
	}
	return k.Resource
}

// checkDefined returns NotFound for a kind that only an aggregated API server may serve.
func (k *policyKind) checkDefined(ctx context.Context) error {
	if k.plugin == nil || !k.plugin.Aggregated {
		return nil
	}
	return crdwatch.Find(ctx, k.p.s.core, k.CRDName())
}

func (k *policyKind) in(version int) dynamic.NamespaceableResourceInterface {
	return k.p.client.Resource(schema.GroupVersionResource{
		Group: k.Group, Version: k.Versions[version], Resource: k.Resource,
	})
}

func (k *policyKind) served() dynamic.NamespaceableResourceInterface {
	return k.in(int(k.version.Load()))
}

func (k *policyKind) list(ctx context.Context, o metav1.ListOptions) (*unstructured.UnstructuredList, error) {
	if err := k.checkDefined(ctx); err != nil {
		return nil, err
	}
	return watch.FirstServed(&k.version, len(k.Versions), func(i int) (*unstructured.UnstructuredList, error) {
		return k.in(i).List(ctx, o)
	})
}

// run watches the kind while it is needed. Its rows go with the watch, because
// they would be stale for the next policy that refers to them.
func (k *policyKind) run(ctx context.Context) {
	for k.demand.serve(ctx, k.watch) {
		k.listed.Store(false)
		k.p.s.api.noteKind(k.name(), nil)
		if err := k.write(nil, k.rows()); err != nil {
			k.p.s.cfg.Log.Error("failed to forget objects that no policy refers to", "kind", k.Kind, "error", err)
		}
	}
}

func (k *policyKind) watch(ctx context.Context) {
	from := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			return k.list(ctx, o)
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (apiwatch.Interface, error) {
			if err := k.checkDefined(ctx); err != nil {
				return nil, err
			}
			return k.served().Watch(ctx, o)
		},
	}
	watch.Run(ctx, watch.Kind{
		Name: k.name(), Example: &unstructured.Unstructured{}, From: from,
		CRD: k.CRDName(), CRDClient: k.p.s.core, EmptyIfAbsent: true, Listed: k.note, Watched: k.note,
	}, k)
}

// note records the outcome of a request.
func (k *policyKind) note(err error) {
	k.p.s.api.noteKind(k.name(), err)
	switch {
	case apierrors.IsNotFound(err):
		err = nil
	case apierrors.IsForbidden(err) && !k.listed.Load():
		k.p.UseLabels(nil) // Otherwise pods would wait forever.
	}
	k.failed.Store(&err)
}

func (k *policyKind) ref(o *unstructured.Unstructured) policy.Ref {
	name := o.GetName()
	if k.Kind == policy.KindNode {
		name = identity.NodeLabel(name) // Policies match it with the nodes table.
	}
	return policy.Ref{Cluster: k.p.s.cfg.Cluster, Kind: k.Kind, Namespace: o.GetNamespace(), Name: name}
}

// document converts an object. The error describes any part that was left out.
func (k *policyKind) document(o *unstructured.Unstructured) (d policy.Document, err error) {
	if k.plugin != nil {
		return k.plugin.Read(k.p.s.cfg.Cluster, o.GetNamespace(), o.GetName(), o.Object["spec"]), nil
	}

	switch k.Kind {
	case policy.KindNode:
		d.Labels, d.Addresses = o.GetLabels(), allAddresses(o)
		if k.p.chained {
			d.Addresses = append(d.Addresses, calicoTunnelAddresses(o)...)
		}
	case policy.KindService:
		d.Labels = o.GetLabels()
		d.Selector, _, err = unstructured.NestedStringMap(o.Object, "spec", "selector")
	default:
		var text []byte
		if text, err = o.MarshalJSON(); err == nil {
			d, err = manifest.Read(k.p.s.cfg.Cluster, text)
		}
	}
	d.Ref = k.ref(o)
	return d, err
}

func allAddresses(node *unstructured.Unstructured) (all []netip.Prefix) {
	list, _, _ := unstructured.NestedSlice(node.Object, "status", "addresses")
	for _, item := range list {
		fields, _ := item.(map[string]any)
		text, _ := fields["address"].(string)
		if a, err := netip.ParseAddr(text); err == nil {
			all = append(all, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return all
}

// calicoTunnelAddresses returns the source IPs of a node's own connections to other nodes' pods.
func calicoTunnelAddresses(node *unstructured.Unstructured) (all []netip.Prefix) {
	annotations := node.GetAnnotations()
	for _, name := range []string{
		"IPv4IPIPTunnelAddr", "IPv4VXLANTunnelAddr", "IPv6VXLANTunnelAddr",
		"IPv4WireguardInterfaceAddr", "IPv6WireguardInterfaceAddr",
	} {
		if a, err := netip.ParseAddr(annotations["projectcalico.org/"+name]); err == nil {
			all = append(all, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return all
}

func (k *policyKind) rows() (all []*policy.Document) {
	t := k.p.s.cfg.Tables
	for row := range t.Documents.Prefix(t.DB.ReadTxn(), t.Documents.ByKey(k.p.s.cfg.Cluster+"/"+k.Kind+"/")) {
		all = append(all, &row.Object)
	}
	return all
}

func (k *policyKind) Add(o any) error    { return k.write([]any{o}, nil) }
func (k *policyKind) Update(o any) error { return k.Add(o) }
func (k *policyKind) Resync() error      { return nil }

func (k *policyKind) Delete(o any) error {
	return k.write(nil, []*policy.Document{{Ref: k.ref(o.(*unstructured.Unstructured))}})
}

func (k *policyKind) Replace(objects []any, _ string) error {
	present := map[policy.Ref]bool{}
	for _, o := range objects {
		present[k.ref(o.(*unstructured.Unstructured))] = true
	}
	defer k.listed.Store(true)
	return k.write(objects, slices.DeleteFunc(k.rows(), func(d *policy.Document) bool { return present[d.Ref] }))
}

func (k *policyKind) write(objects []any, gone []*policy.Document) (err error) {
	var documents []policy.Document
	for _, item := range objects {
		o := item.(*unstructured.Unstructured)
		d, partErr := k.document(o)
		documents = append(documents, d)
		if partErr != nil {
			k.p.warn(referenceTo(o), "Refused", partErr.Error())
		}
		k.p.remember(d.Ref, o)
	}
	if k.Kind == policy.KindNamespace {
		err = k.p.s.namespacesChanged(documents, gone)
	}
	t := k.p.s.cfg.Tables
	txn := t.DB.WriteTxn(t.Documents)
	defer txn.Commit()
	for _, d := range documents {
		_, failed := table.Put(txn, t.Documents, d, table.Equal)
		err = errors.Join(err, failed)
	}
	for _, d := range gone {
		k.p.remember(d.Ref, nil)
		err = errors.Join(err, table.Remove(txn, t.Documents, d.Key()))
	}
	return err
}
