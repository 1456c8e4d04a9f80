package kube

import (
	"context"
	"fmt"
	"sync"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"sigs.k8s.io/yaml"
)

// scheme holds only the kinds that are installed or read. client-go's typed
// clients register every kind at startup, in every process of this binary, so
// typed objects go through the dynamic client instead.
var scheme = sync.OnceValue(func() *runtime.Scheme {
	s := runtime.NewScheme()
	for _, add := range []func(*runtime.Scheme) error{
		appsv1.AddToScheme, corev1.AddToScheme, discoveryv1.AddToScheme, rbacv1.AddToScheme,
	} {
		utilruntime.Must(add(s))
	}
	return s
})

// Typed is a pointer to a built-in Kubernetes type.
type Typed[T any] interface {
	*T
	runtime.Object
}

// SetKind sets an object's kind and API version from the scheme.
func SetKind(object runtime.Object) {
	kinds, _, err := scheme().ObjectKinds(object)
	if err != nil {
		panic(err) // a type that the scheme lacks
	}
	object.GetObjectKind().SetGroupVersionKind(kinds[0])
}

// WithKinds calls SetKind on each object, and returns them.
func WithKinds(objects []runtime.Object) []runtime.Object {
	for _, object := range objects {
		SetKind(object)
	}
	return objects
}

// AsEntry converts a typed object to an entry.
func AsEntry(object runtime.Object) (Entry, error) {
	SetKind(object)
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(object)
	return Entry{&unstructured.Unstructured{Object: fields}}, err
}

// FromEntry converts an unstructured object to a typed one.
func FromEntry[T any](from *unstructured.Unstructured) (*T, error) {
	to := new(T)
	return to, runtime.DefaultUnstructuredConverter.FromUnstructured(from.Object, to)
}

// Get fetches an object. namespace is empty for cluster-scoped kinds.
func Get[T any, P Typed[T]](ctx context.Context, c API, namespace, name string) (*T, error) {
	e, err := AsEntry(P(new(T)))
	if err != nil {
		return nil, err
	}
	e.SetNamespace(namespace)
	found, err := c.Resource(e).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	return FromEntry[T](found)
}

// List returns the objects of a namespace, or of all.
func List[T any, P Typed[T]](
	ctx context.Context, c API, namespace string, o metav1.ListOptions,
) (all []T, err error) {
	e, err := AsEntry(P(new(T)))
	if err != nil {
		return nil, err
	}
	e.SetNamespace(namespace)
	found, err := c.Resource(e).List(ctx, o)
	if err != nil {
		return nil, err
	}
	for i := range found.Items {
		object, err := FromEntry[T](&found.Items[i])
		if err != nil {
			return nil, err
		}
		all = append(all, *object)
	}
	return all, nil
}

// Create creates an object and returns the API server's result.
func Create[T any, P Typed[T]](ctx context.Context, c API, object P) (*T, error) {
	e, err := AsEntry(object)
	if err != nil {
		return nil, err
	}
	created, err := c.Resource(e).Create(ctx, e.Unstructured, metav1.CreateOptions{FieldManager: FieldManager})
	if err != nil {
		return nil, err
	}
	return FromEntry[T](created)
}

// Decode parses a YAML document. The object is typed if the scheme has its kind,
// and nil if the document is empty.
func Decode(document []byte) (runtime.Object, error) {
	text, err := yaml.YAMLToJSON(document)
	if err != nil || string(text) == "null" {
		return nil, err
	}
	object := &unstructured.Unstructured{}
	if err := object.UnmarshalJSON(text); err != nil {
		return nil, err
	}

	if !scheme().Recognizes(object.GroupVersionKind()) {
		return object, nil
	}
	typed, err := scheme().New(object.GroupVersionKind())
	if err != nil {
		return nil, err
	}
	return typed, runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, typed)
}

// Find is Get, but returns nil if the object does not exist.
func Find[T any, P Typed[T]](ctx context.Context, c *Client, namespace, name string) (*T, error) {
	found, err := Get[T, P](ctx, c, namespace, name)
	if apierrors.IsNotFound(err) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("the API server %s: %w", c.Host, err)
	}
	return found, nil
}

// TemplateOf returns the pod template in a revision of a DaemonSet or a StatefulSet.
func TemplateOf(revision appsv1.ControllerRevision) (corev1.PodTemplateSpec, error) {
	var patch struct {
		Spec struct{ Template corev1.PodTemplateSpec }
	}
	if err := yaml.Unmarshal(revision.Data.Raw, &patch); err != nil {
		return patch.Spec.Template, fmt.Errorf("ControllerRevision %s/%s: %w", revision.Namespace, revision.Name, err)
	}
	return patch.Spec.Template, nil
}
