package objects

import (
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	mcs "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/kinds"
	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// Object is a pointer to an API type.
type Object interface {
	metav1.Object
	runtime.Object
}

// IDOf identifies an object. The kind is the name of its Go type.
func IDOf(o Object) routing.ID {
	return routing.ID{Kind: reflect.TypeOf(o).Elem().Name(), Namespace: o.GetNamespace(), Name: o.GetName()}
}

// listTypes has the Go types of the cached kinds.
var listTypes = []runtime.Object{
	&corev1.ServiceList{}, &corev1.NodeList{}, &corev1.PodList{}, &corev1.SecretList{}, &corev1.ConfigMapList{},
	&corev1.NamespaceList{}, &networkingv1.IngressList{}, &networkingv1.IngressClassList{}, &mcs.ServiceImportList{},
	&gatewayv1.GatewayClassList{}, &gatewayv1.GatewayList{}, &gatewayv1.ListenerSetList{}, &gatewayv1.HTTPRouteList{},
	&gatewayv1.GRPCRouteList{}, &gatewayv1.TLSRouteList{}, &gatewayv1.TCPRouteList{}, &gatewayv1.UDPRouteList{},
	&gatewayv1.BackendTLSPolicyList{}, &gatewayv1.ReferenceGrantList{}, &routepolicy.RoutePolicyList{},
	&envoyconfig.CiliumEnvoyConfigList{}, &envoyconfig.CiliumClusterwideEnvoyConfigList{},
	&discoveryv1.EndpointSliceList{}, &mcs.ServiceExportList{},
}

// kind is a watched resource.
type kind struct {
	kinds.Kind
	example Object
	list    runtime.Object
	fields  string
}

func withTypes(row kinds.Kind) kind {
	for _, list := range listTypes {
		if t := reflect.TypeOf(list).Elem(); t.Name() == row.Name+"List" {
			items, _ := t.FieldByName("Items")
			return kind{row, reflect.New(items.Type.Elem()).Interface().(Object), list, fieldSelectors[row.Name]}
		}
	}
	panic("listTypes lacks the kind " + row.Name)
}

func (k kind) in(version string) schema.GroupVersion {
	return schema.GroupVersion{Group: k.Group, Version: version}
}

var fieldSelectors = map[string]string{routing.KindSecret: irrelevantSecrets}

// irrelevantSecrets are large or numerous, and never hold a key pair.
const irrelevantSecrets = "type!=helm.sh/release.v1,type!=kubernetes.io/service-account-token," +
	"type!=kubernetes.io/dockercfg,type!=kubernetes.io/dockerconfigjson,type!=bootstrap.kubernetes.io/token"

// cachedKinds lists the resources that the controller always needs and, with gateway,
// those of Gateway API and Ingress.
func cachedKinds(gateway bool) (all []kind) {
	users := kinds.Pool | kinds.Sharing | kinds.Controls
	if gateway {
		users |= kinds.Gateway
	}
	for _, row := range kinds.For(users) {
		all = append(all, withTypes(row))
	}
	return all
}

// agentPods is watched only in Config.Namespace.
var agentPods = withTypes(kinds.Named("Pod"))

// AgentLabels selects the agents' pods in their namespace.
const AgentLabels = "app.kubernetes.io/name=causeway,app.kubernetes.io/component=agent"

func newScheme(all []kind) *runtime.Scheme {
	s := runtime.NewScheme()
	for _, k := range all {
		for _, version := range k.Versions {
			s.AddKnownTypes(k.in(version), k.example, k.list)
			metav1.AddToGroupVersion(s, k.in(version))
		}
	}
	return s
}

// strip drops the fields that the controller does not read. Kinds that it never
// writes lose their resource version too, so that irrelevant updates compare equal.
func strip(o Object) {
	defer policyEntries(o)()
	if export, ok := o.(*mcs.ServiceExport); ok {
		stripExport(export)
	}
	o.SetManagedFields(nil)
	delete(o.GetAnnotations(), corev1.LastAppliedConfigAnnotation)
	meta := metav1.ObjectMeta{
		Namespace: o.GetNamespace(), Name: o.GetName(), UID: o.GetUID(), CreationTimestamp: o.GetCreationTimestamp(),
	}
	switch o := o.(type) {
	case *corev1.Secret:
		all := o.Data
		*o = corev1.Secret{
			ObjectMeta: meta, Type: o.Type, Data: only(o.Data, corev1.TLSCertKey, corev1.TLSPrivateKeyKey, "ca.crt"),
		}
		keepPasswordHashes(o, all)
	case *corev1.ConfigMap:
		all := o.Data
		*o = corev1.ConfigMap{ObjectMeta: meta, Data: only(o.Data, "ca.crt"), BinaryData: only(o.BinaryData, "ca.crt")}
		if routing.LooksLikeHeaders(all) {
			o.Data = all // for an Ingress's custom-headers and auth-proxy-set-headers
		}
	case *corev1.Namespace:
		meta.Labels = o.Labels
		meta.DeletionTimestamp = o.DeletionTimestamp
		meta.Annotations = only(o.Annotations, AnnotationExportServices)
		*o = corev1.Namespace{ObjectMeta: meta}
	case *corev1.Pod:
		// The proxies outlive the agent's container, so its readiness is irrelevant.
		*o = corev1.Pod{
			ObjectMeta: meta, Spec: corev1.PodSpec{NodeName: o.Spec.NodeName},
			Status: corev1.PodStatus{Phase: o.Status.Phase},
		}
	case *corev1.Node:
		meta.Labels = o.Labels
		meta.DeletionTimestamp = o.DeletionTimestamp
		status := corev1.NodeStatus{Addresses: o.Status.Addresses}
		if i := slices.IndexFunc(o.Status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeReady
		}); i >= 0 {
			status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: o.Status.Conditions[i].Status}}
		}
		*o = corev1.Node{ObjectMeta: meta, Spec: corev1.NodeSpec{Unschedulable: o.Spec.Unschedulable}, Status: status}
	}
}

func only[V any](data map[string]V, keys ...string) (kept map[string]V) {
	for _, key := range keys {
		if value, ok := data[key]; ok {
			if kept == nil {
				kept = map[string]V{}
			}
			kept[key] = value
		}
	}
	return kept
}
