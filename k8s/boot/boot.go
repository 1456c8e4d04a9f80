// Package boot is what a node needs from Kubernetes before its agent is ready: its own
// Node and pods, and the taints and condition that keep other pods away.
package boot

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"causeway/k8s"
	"causeway/k8s/internal/watch"
	"causeway/policy"
	"causeway/policy/manifest"
)

const (
	// AnnotationBootNamespaces, on the Namespace kube-system, lists the namespaces
	// whose pods never wait for etcd. It is not on those namespaces, because
	// tenants may be able to edit their own.
	AnnotationBootNamespaces = "causeway.io/boot-namespaces"
	// annotationShared, on sharedService, is "true" while the cluster enforces a
	// policy of another cluster. Such policies cannot be read without etcd.
	// Agents reject unknown annotations of a Service under causeway.io/ itself.
	annotationShared = "state.causeway.io/shared-policies"
	sharedService    = "causeway-peering"

	OwnNamespaceFile = "/var/run/secrets/kubernetes.io/serviceaccount/namespace"
	// bootRate allows for a full node's pods starting at once, in requests per second.
	bootRate = 100
)

// Boot is an agent's access to the API server for as long as it cannot use etcd.
// It has no cache, so it sees every policy that was created before a pod.
type Boot struct {
	core          rest.Interface
	dynamic       dynamic.Interface
	cluster, node string
	// namespace is Causeway's, or empty if the agent does not run in a pod.
	namespace string
}

// New returns a client without connecting. It uses the connection settings,
// Cluster, Node and Version of cfg.
func New(cfg k8s.Config) (*Boot, error) {
	rc, err := k8s.ClientConfigOf(cfg)
	if err != nil {
		return nil, err
	}
	rc.QPS = bootRate
	rc.Burst = bootRate
	b := &Boot{cluster: cfg.Cluster, node: cfg.Node}
	if b.core, err = k8s.ClientFor(rc, "/api", corev1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	if b.dynamic, err = dynamic.NewForConfig(rc); err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	if cfg.InCluster {
		name, err := os.ReadFile(OwnNamespaceFile)
		if err != nil {
			return nil, fmt.Errorf("kubernetes.inCluster: %w", err)
		}
		b.namespace = strings.TrimSpace(string(name))
	}
	return b, nil
}

// BootPod holds the facts that decide whether a pod may start without Causeway.
type BootPod struct {
	// Selected names a policy that selects the pod and that only Causeway enforces, or
	// is empty.
	Selected string
	// System is true in kube-system.
	System bool
	// Essential is true for kube-system's pods with a system priority class, and
	// in the namespaces of AnnotationBootNamespaces.
	Essential bool
}

// Pod reads a pod and its policies. uid may be empty.
func (b *Boot) Pod(ctx context.Context, namespace, name, uid string) (out BootPod, err error) {
	var pod corev1.Pod
	if err := b.core.Get().Namespace(namespace).Resource("pods").Name(name).Do(ctx).Into(&pod); err != nil {
		return out, fmt.Errorf("read the pod: %w", err)
	}
	if uid != "" && k8s.RuntimeUID(&pod) != uid {
		return out, fmt.Errorf("the API server has another pod with that name, with UID %s", k8s.RuntimeUID(&pod))
	}
	system, err := b.readNamespace(ctx, metav1.NamespaceSystem)
	if err != nil {
		return out, err
	}
	own, err := b.readNamespace(ctx, namespace)
	if err != nil {
		return out, err
	}
	policies, err := b.listPolicies(ctx, namespace, 0)
	if err != nil {
		return out, err
	}
	return bootPod(b.cluster, &pod, own, system, policies)
}

func bootPod(
	cluster string, pod *corev1.Pod, own, system *corev1.Namespace, objects []unstructured.Unstructured,
) (out BootPod, err error) {
	listed := strings.Split(strings.ReplaceAll(system.Annotations[AnnotationBootNamespaces], " ", ""), ",")
	// Any user can set a system priority class, so it counts only in kube-system.
	critical := slices.Contains([]string{"system-node-critical", "system-cluster-critical"}, pod.Spec.PriorityClassName)
	out.System = pod.Namespace == metav1.NamespaceSystem
	out.Essential = (out.System && critical) || slices.Contains(listed, pod.Namespace)
	end := policy.End{Kind: policy.Pod, Cluster: cluster, Namespace: own.Labels, Labels: k8s.SelectableLabels(pod)}

	policies, err := unreadByPlugins(cluster, objects)
	if selecting := policy.Selecting(policy.Enforced(policies), &end); len(selecting) > 0 {
		out.Selected = selecting[0].Ref.Kind + " " + selecting[0].Ref.Name
	}
	return out, err
}

// unreadByPlugins parses the policies that only Causeway enforces inside a chained cluster.
func unreadByPlugins(cluster string, objects []unstructured.Unstructured) (all []*policy.Policy, err error) {
	for i := range objects {
		text, err := objects[i].MarshalJSON()
		if err != nil {
			return nil, err
		}
		d, err := manifest.Read(cluster, text)
		if err != nil {
			return nil, fmt.Errorf("%s %s: %w", objects[i].GetKind(), objects[i].GetName(), err)
		}

		// An invalid policy selects every pod that it may have been meant for.
		p, _ := manifest.Parse(&d)
		if !p.ReadByPlugins() {
			all = append(all, p)
		}
	}
	return all, nil
}

// readNamespace lists, because agents may not get Namespaces.
func (b *Boot) readNamespace(ctx context.Context, name string) (*corev1.Namespace, error) {
	var list corev1.NamespaceList
	err := b.core.Get().Resource("namespaces").Param("fieldSelector", "metadata.name="+name).Do(ctx).Into(&list)
	switch {
	case err != nil:
		return nil, fmt.Errorf("read the namespace %s: %w", name, err)
	case len(list.Items) == 0:
		return nil, fmt.Errorf("the namespace %s does not exist", name)
	}
	return &list.Items[0], nil
}

// listPolicies lists the kinds that a primary CNI plugin may ignore: the policies of one or
// all namespaces, and the cluster-wide ones. limit applies to each of Cilium's kinds, unless it is 0.
func (b *Boot) listPolicies(
	ctx context.Context, namespace string, limit int64,
) (all []unstructured.Unstructured, err error) {
	for _, t := range manifest.Types {
		options := metav1.ListOptions{Limit: limit}
		switch t.Kind {
		case policy.KindCilium, policy.KindCiliumClusterwide:
		case policy.KindClusterNetworkPolicy:
			options.Limit = 0 // Only some of them count.
		default:
			continue
		}

		in := namespace
		if !t.Namespaced {
			in = metav1.NamespaceAll
		}
		list, err := watch.FirstServed(new(atomic.Int32), len(t.Versions), func(i int) (*unstructured.UnstructuredList, error) {
			resource := schema.GroupVersionResource{Group: t.Group, Version: t.Versions[i], Resource: t.Resource}
			return b.dynamic.Resource(resource).Namespace(in).List(ctx, options)
		})
		if apierrors.IsNotFound(err) { // no CRD
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("list %s: %w", t.Resource, err)
		}
		all = append(all, list.Items...)
	}
	return all, nil
}

// HasPolicies reports whether the cluster has a policy that only Causeway enforces.
func (b *Boot) HasPolicies(ctx context.Context) (bool, error) {
	some, err := b.listPolicies(ctx, metav1.NamespaceAll, 1)
	if err != nil {
		return false, err
	}

	policies, err := unreadByPlugins(b.cluster, some)
	return len(policies) > 0, err
}

// Shared returns the value of the cluster's last SetShared.
func (b *Boot) Shared(ctx context.Context) (bool, error) {
	if b.namespace == "" {
		return false, nil
	}
	var service corev1.Service
	err := b.core.Get().Namespace(b.namespace).Resource("services").Name(sharedService).Do(ctx).Into(&service)
	if err != nil && !apierrors.IsNotFound(err) {
		return false, fmt.Errorf("read Service %s/%s: %w", b.namespace, sharedService, err)
	}
	return service.Annotations[annotationShared] == "true", nil
}

// SetShared records whether the cluster enforces a policy of another cluster.
func (b *Boot) SetShared(ctx context.Context, shared bool) error {
	if has, err := b.Shared(ctx); err != nil || has == shared || b.namespace == "" {
		return err
	}
	var value *string // null removes it
	if shared {
		value = new("true")
	}
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]any{"annotations": map[string]*string{annotationShared: value}},
	})
	if err == nil {
		err = b.core.Patch(types.MergePatchType).Namespace(b.namespace).Resource("services").Name(sharedService).
			Body(patch).Do(ctx).Error()
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("annotate Service %s/%s: %w", b.namespace, sharedService, err)
	}
	return nil
}
