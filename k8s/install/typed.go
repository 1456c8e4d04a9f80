package install

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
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

// ofKind returns an empty unstructured object, for kinds of which few fields are
// used. Importing their API group would add up to half a megabyte to the binary.
func ofKind(apiVersion, kind string) entry {
	return entry{&unstructured.Unstructured{Object: map[string]any{"apiVersion": apiVersion, "kind": kind}}}
}

// typed is a pointer to a built-in Kubernetes type.
type typed[T any] interface {
	*T
	runtime.Object
}

// setKind sets an object's kind and API version from the scheme.
func setKind(object runtime.Object) {
	kinds, _, err := scheme().ObjectKinds(object)
	if err != nil {
		panic(err) // a type that the scheme lacks
	}
	object.GetObjectKind().SetGroupVersionKind(kinds[0])
}

func withKinds(objects []runtime.Object) []runtime.Object {
	for _, object := range objects {
		setKind(object)
	}
	return objects
}

// asEntry converts a typed object to an entry.
func asEntry(object runtime.Object) (entry, error) {
	setKind(object)
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(object)
	return entry{&unstructured.Unstructured{Object: fields}}, err
}

func fromEntry[T any](from *unstructured.Unstructured) (*T, error) {
	to := new(T)
	return to, runtime.DefaultUnstructuredConverter.FromUnstructured(from.Object, to)
}

// getObject fetches an object. namespace is empty for cluster-scoped kinds.
func getObject[T any, P typed[T]](ctx context.Context, c *apiClient, namespace, name string) (*T, error) {
	e, err := asEntry(P(new(T)))
	if err != nil {
		return nil, err
	}
	e.SetNamespace(namespace)
	found, err := c.resource(e).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	return fromEntry[T](found)
}

// listObjects returns the objects of a namespace, or of all.
func listObjects[T any, P typed[T]](
	ctx context.Context, c *apiClient, namespace string, o metav1.ListOptions,
) (all []T, err error) {
	e, err := asEntry(P(new(T)))
	if err != nil {
		return nil, err
	}
	e.SetNamespace(namespace)
	found, err := c.resource(e).List(ctx, o)
	if err != nil {
		return nil, err
	}
	for i := range found.Items {
		object, err := fromEntry[T](&found.Items[i])
		if err != nil {
			return nil, err
		}
		all = append(all, *object)
	}
	return all, nil
}

// createObject creates an object and returns the API server's result.
func createObject[T any, P typed[T]](ctx context.Context, c *apiClient, object P) (*T, error) {
	e, err := asEntry(object)
	if err != nil {
		return nil, err
	}
	created, err := c.resource(e).Create(ctx, e.Unstructured, metav1.CreateOptions{FieldManager: FieldManager})
	if err != nil {
		return nil, err
	}
	return fromEntry[T](created)
}

// version returns the API server's version, such as "v1.34.1".
func (c *apiClient) version(ctx context.Context) (string, error) {
	body, err := c.core.Get().AbsPath("/version").DoRaw(ctx)
	if err != nil {
		return "", err
	}
	var info struct {
		GitVersion string `json:"gitVersion"`
	}
	if err := json.Unmarshal(body, &info); err != nil {
		return "", fmt.Errorf("its version: %w", err)
	}
	return info.GitVersion, nil
}
