package objects

import (
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	mcs "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/envoyconfig"
	"causeway/internal/routepolicy"
	"causeway/internal/routing"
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

// kind is a watched resource.
type kind struct {
	example  Object
	list     runtime.Object
	resource string
	group    string
	// versions are in order of preference. The JSON of each is a subset of the
	// first one's, so all decode into the same type.
	versions []string
	fields   string
}

func (k kind) name() string { return IDOf(k.example).Kind }

// custom reports whether a CRD defines the kind.
func (k kind) custom() bool { return k.group != "" && k.group != networkingv1.GroupName }

func (k kind) in(version string) schema.GroupVersion {
	return schema.GroupVersion{Group: k.group, Version: version}
}

// irrelevantSecrets are large or numerous, and never hold a key pair.
const irrelevantSecrets = "type!=helm.sh/release.v1,type!=kubernetes.io/service-account-token," +
	"type!=kubernetes.io/dockercfg,type!=kubernetes.io/dockerconfigjson,type!=bootstrap.kubernetes.io/token"

// kinds lists the resources that the address pool needs and, with gateway,
// those of the translator.
func kinds(gateway bool) []kind {
	v1 := func(older ...string) []string { return append([]string{"v1"}, older...) }
	all := []kind{
		{&corev1.Service{}, &corev1.ServiceList{}, "services", "", v1(), ""},
		{&corev1.Node{}, &corev1.NodeList{}, "nodes", "", v1(), ""},
	}
	if !gateway {
		return all
	}
	const group = gatewayv1.GroupName
	return append(all, []kind{
		{&corev1.Secret{}, &corev1.SecretList{}, "secrets", "", v1(), irrelevantSecrets},
		{&corev1.ConfigMap{}, &corev1.ConfigMapList{}, "configmaps", "", v1(), ""},
		{&corev1.Namespace{}, &corev1.NamespaceList{}, "namespaces", "", v1(), ""},
		{
			&envoyconfig.CiliumEnvoyConfig{}, &envoyconfig.CiliumEnvoyConfigList{}, envoyconfig.Resource,
			envoyconfig.Group, []string{envoyconfig.Version}, "",
		},
		{
			&envoyconfig.CiliumClusterwideEnvoyConfig{}, &envoyconfig.CiliumClusterwideEnvoyConfigList{},
			envoyconfig.ClusterwideResource, envoyconfig.Group, []string{envoyconfig.Version}, "",
		},
		{&networkingv1.Ingress{}, &networkingv1.IngressList{}, "ingresses", networkingv1.GroupName, v1(), ""},
		{
			&networkingv1.IngressClass{}, &networkingv1.IngressClassList{}, "ingressclasses",
			networkingv1.GroupName, v1(), "",
		},
		{&gatewayv1.GatewayClass{}, &gatewayv1.GatewayClassList{}, "gatewayclasses", group, v1("v1beta1"), ""},
		{&gatewayv1.Gateway{}, &gatewayv1.GatewayList{}, "gateways", group, v1("v1beta1"), ""},
		{&gatewayv1.ListenerSet{}, &gatewayv1.ListenerSetList{}, "listenersets", group, v1(), ""},
		{&gatewayv1.HTTPRoute{}, &gatewayv1.HTTPRouteList{}, "httproutes", group, v1("v1beta1"), ""},
		{&gatewayv1.GRPCRoute{}, &gatewayv1.GRPCRouteList{}, "grpcroutes", group, v1("v1alpha2"), ""},
		{&gatewayv1.TLSRoute{}, &gatewayv1.TLSRouteList{}, "tlsroutes", group, v1("v1alpha3", "v1alpha2"), ""},
		{&gatewayv1.TCPRoute{}, &gatewayv1.TCPRouteList{}, "tcproutes", group, v1("v1alpha2"), ""},
		{&gatewayv1.UDPRoute{}, &gatewayv1.UDPRouteList{}, "udproutes", group, v1("v1alpha2"), ""},
		{
			&gatewayv1.BackendTLSPolicy{}, &gatewayv1.BackendTLSPolicyList{}, "backendtlspolicies",
			group, v1("v1alpha3"), "",
		},
		{
			&gatewayv1.ReferenceGrant{}, &gatewayv1.ReferenceGrantList{}, "referencegrants", group,
			v1("v1beta1", "v1alpha2"), "",
		},
		{&routepolicy.RoutePolicy{}, &routepolicy.RoutePolicyList{}, routepolicy.Resource, routepolicy.Group, v1(), ""},
		{
			&mcs.ServiceImport{}, &mcs.ServiceImportList{}, "serviceimports", mcs.GroupName,
			[]string{"v1beta1", "v1alpha1"}, "",
		},
	}...)
}

// agentPods is watched only in Config.Namespace.
var agentPods = kind{&corev1.Pod{}, &corev1.PodList{}, "pods", "", []string{"v1"}, ""}

const agentLabels = "app.kubernetes.io/name=causeway,app.kubernetes.io/component=agent"

func newScheme(all []kind) *runtime.Scheme {
	s := runtime.NewScheme()
	for _, k := range all {
		for _, version := range k.versions {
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
		*o = corev1.Namespace{ObjectMeta: meta}
	case *corev1.Pod:
		// The proxies outlive the agent's container, so its readiness is irrelevant.
		*o = corev1.Pod{
			ObjectMeta: meta, Spec: corev1.PodSpec{NodeName: o.Spec.NodeName},
			Status: corev1.PodStatus{Phase: o.Status.Phase},
		}
	case *corev1.Node:
		meta.Labels, meta.DeletionTimestamp = o.Labels, o.DeletionTimestamp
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
