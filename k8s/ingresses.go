package k8s

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"causeway/lb"
)

// Annotations with which ingress controllers connect to the cluster IP instead of
// the pods. Traefik's is on the Service, and the others are on the Ingress.
const (
	traefikNativeLB      = "traefik.ingress.kubernetes.io/service.nativelb"
	nginxServiceUpstream = "nginx.ingress.kubernetes.io/service-upstream"
	nginxUseClusterIP    = "nginx.org/use-cluster-ip"
)

// IngressesReadingSlices returns the names of the Ingresses that have a Service as a
// backend, unless they are known to use its cluster IP.
func IngressesReadingSlices(ctx context.Context, config *rest.Config, service lb.Name) (names []string, err error) {
	client, err := dynamic.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	in := func(group, resource string) dynamic.ResourceInterface {
		return client.Resource(schema.GroupVersionResource{Group: group, Version: "v1", Resource: resource}).
			Namespace(service.Namespace)
	}
	s, err := in("", "services").Get(ctx, service.Name, metav1.GetOptions{})
	if err != nil || s.GetAnnotations()[traefikNativeLB] == "true" {
		return nil, err
	}
	list, err := in("networking.k8s.io", "ingresses").List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, fmt.Errorf("listing Ingresses: %w", err)
	}
	for _, ingress := range list.Items {
		a := ingress.GetAnnotations()
		if a[nginxServiceUpstream] != "true" && a[nginxUseClusterIP] != "true" && hasBackend(ingress.Object["spec"], service.Name) {
			names = append(names, ingress.GetName())
		}
	}
	return names, nil
}

// hasBackend searches a part of an Ingress for a reference to a Service.
func hasBackend(part any, service string) (found bool) {
	switch part := part.(type) {
	case map[string]any:
		name, _, _ := unstructured.NestedString(part, "service", "name")
		for _, field := range part {
			found = found || name == service || hasBackend(field, service)
		}
	case []any:
		for _, item := range part {
			found = found || hasBackend(item, service)
		}
	}
	return found
}
