package chart

import (
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
)

// creationOrder lists the templates that the CLI applies. Permissions precede the pods that
// use them. Agents come last, because they need the controller and their access to it.
var creationOrder = []string{
	"generated/crds.yaml",
	"quota.yaml",
	"agent/startup-taint.yaml",
	"agent/rbac.yaml",
	"etcd/rbac.yaml",
	"users.yaml",
	"agent/configmap.yaml",
	"etcd/statefulset.yaml",
	"agent/peering-service.yaml",
	"agent/network-condition.yaml",
	"monitoring.yaml",
	"controller/etcd-keeper.yaml",
	"controller/rbac.yaml",
	"controller/gateway.yaml",
	"controller/node-api.yaml",
	"controller/cert-manager.yaml",
	"controller/node-cidrs.yaml",
	"controller/startup-taint.yaml",
	"controller/tls-inspection.yaml",
	"controller/workload-identity.yaml",
	"csi-driver.yaml",
	"controller/deployment.yaml",
	"clusterset-dns.yaml",
	"transit.yaml",
	"hubble.yaml",
	"ui.yaml",
	"global-dns.yaml",
	"agent/cilium.yaml",
	"agent/daemonset.yaml",
}

// Objects returns an installation's objects in creation order, except for the CA's Secret.
// The first two are the namespace and the stored options. The options must have passed Check.
func Objects(o options.Options) ([]runtime.Object, error) {
	stored, err := o.ConfigMap()
	if err != nil {
		return nil, err
	}
	objects, err := Render(o, nil, creationOrder...)
	if err != nil {
		return nil, err
	}
	setMembers(objects, o)

	isIngressClass := func(object runtime.Object) bool { return kindOf(object) == "IngressClass" }
	if i := slices.IndexFunc(objects, isIngressClass); i >= 0 {
		objects = slices.Insert(objects, i+1, runtime.Object(GatewayClass().Unstructured))
	}
	return append(kube.WithKinds([]runtime.Object{NamespaceObject(o.Namespace), stored}), objects...), nil
}

// Entries returns the same objects in the form for the API server.
func Entries(o options.Options) ([]kube.Entry, error) {
	objects, err := Objects(o)
	if err != nil {
		return nil, err
	}
	return kube.Entries(objects)
}

// setMembers adds what the chart leaves to the controller: the CLI starts all of etcd's pods at
// once, and knows a number of members even if the controller may raise it.
func setMembers(objects []runtime.Object, o options.Options) {
	for _, object := range objects {
		switch object := object.(type) {
		case *appsv1.StatefulSet:
			object.Spec.Replicas = new(int32(o.Etcd.Members))
		case *corev1.ConfigMap:
			if object.Name == etcdkeeper.SpecName && o.GrowsStore {
				object.Data[etcdkeeper.SpecKey] = jsontree.Text(StoreSpec(&o))
			}
		}
	}
}

// NamespaceObject returns the namespace as the CLI creates it.
func NamespaceObject(name string) *corev1.Namespace {
	meta := naming.ObjectMeta("", name, "")
	// Agents are privileged and use the host network.
	meta.Labels["pod-security.kubernetes.io/enforce"] = "privileged"
	return &corev1.Namespace{ObjectMeta: meta}
}

// StoreStatefulSet returns etcd's StatefulSet.
func StoreStatefulSet(o options.Options) (*appsv1.StatefulSet, error) {
	return renderOne[*appsv1.StatefulSet](o, nil, "etcd/statefulset.yaml")
}

// Workloads returns the objects that have pods. etcd's is the first, because no agent
// becomes ready without it.
func Workloads(o options.Options) ([]runtime.Object, error) {
	objects, err := Render(o, nil,
		"etcd/statefulset.yaml", "agent/daemonset.yaml", "controller/deployment.yaml", "clusterset-dns.yaml", "ui.yaml")
	return slices.DeleteFunc(objects, func(object runtime.Object) bool {
		return !slices.Contains([]string{"StatefulSet", "DaemonSet", "Deployment"}, kindOf(object))
	}), err
}

// AgentConfig returns the configuration that all agents of an installation share.
func AgentConfig(o options.Options) (string, error) {
	config, err := renderOne[*corev1.ConfigMap](o, nil, "agent/configmap.yaml")
	if err != nil {
		return "", err
	}
	return config.Data["agent.yaml"], nil
}

// renderOne returns the first object of a type in a template.
func renderOne[T runtime.Object](o options.Options, extra map[string]any, file string) (none T, _ error) {
	objects, err := Render(o, extra, file)
	if err != nil {
		return none, err
	}

	for _, object := range objects {
		if typed, ok := object.(T); ok {
			return typed, nil
		}
	}
	return none, fmt.Errorf("the template %s has no %T", file, none)
}

func kindOf(object runtime.Object) string { return object.GetObjectKind().GroupVersionKind().Kind }

// StoreSpec returns what the controller makes of etcd. The template "causeway.etcdSpec" must agree.
func StoreSpec(o *options.Options) etcdkeeper.Spec {
	ports := o.Ports.WithDefaults()
	members := o.Etcd.Members
	if o.GrowsStore {
		members = 0
	}

	return etcdkeeper.Spec{
		Members: members, Nodes: append([]string{}, o.Etcd.Nodes...), Token: o.Etcd.Token,
		OnNodes:    len(o.Etcd.Nodes) > 0 || (o.Mode == options.ModeCNI && o.Etcd.StorageClass == ""),
		ClientPort: int(ports.EtcdClient), PeerPort: int(ports.EtcdPeer),
	}
}
