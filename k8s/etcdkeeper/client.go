// Package etcdkeeper keeps an installation's etcd in shape while nodes come and go.
// It observes Kubernetes and etcd, asks package plan for the next step, and makes
// the pods and volumes follow the stored state. It also restores a deleted CA Secret.
//
// The chart and the CLI render only the wish, in the ConfigMap [SpecName], and the
// pod template. The keeper owns what changes at run time: the ConfigMap [StateName],
// the StatefulSet's replicas and ordinals, and the volumes on nodes' disks.
//
// The keeper does not depend on the etcd that it repairs. Each controller replica
// runs one, and they take turns through the state ConfigMap.
//
// This package is not a stable API.
package etcdkeeper

import (
	"context"
	"encoding/json"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

// fieldManager differs from the CLI's, whose next apply would remove the fields.
const fieldManager = "causeway-etcd-keeper"

// A Client reads and changes the Kubernetes objects of one installation's etcd.
type Client struct {
	dynamic   dynamic.Interface
	namespace string
	// queries records the reads, unless it is nil.
	queries *queries
}

// NewClient returns a Client without connecting.
func NewClient(cfg *rest.Config, namespace string) (*Client, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.QPS = 50
	cfg.Burst = 100 // one pass takes about ten requests
	d, err := dynamic.NewForConfig(cfg)
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	return ClientOf(d, namespace), nil
}

// ClientOf returns a Client that uses an existing connection.
func ClientOf(d dynamic.Interface, namespace string) *Client {
	return &Client{dynamic: d, namespace: namespace}
}

func (c *Client) note(q query) {
	if c.queries != nil {
		(*c.queries)[q] = true
	}
}

type kind struct {
	group, resource, name string
	namespaced            bool
}

var (
	configMaps   = kind{"", "configmaps", "ConfigMap", true}
	secrets      = kind{"", "secrets", "Secret", true}
	events       = kind{"", "events", "Event", true}
	pods         = kind{"", "pods", "Pod", true}
	claims       = kind{"", "persistentvolumeclaims", "PersistentVolumeClaim", true}
	statefulSets = kind{"apps", "statefulsets", "StatefulSet", true}
	volumes      = kind{"", "persistentvolumes", "PersistentVolume", false}
	nodes        = kind{"", "nodes", "Node", false}
	nodeClaims   = kind{"karpenter.sh", "nodeclaims", "NodeClaim", false}
)

func (k kind) version() schema.GroupVersion {
	return schema.GroupVersion{Group: k.group, Version: "v1"}
}

func (c *Client) of(k kind) dynamic.ResourceInterface {
	all := c.dynamic.Resource(k.version().WithResource(k.resource))
	if k.namespaced {
		return all.Namespace(c.namespace)
	}
	return all
}

func failed(verb string, k kind, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s %s: %w", verb, k.name, name, err)
}

// get returns nil if the object does not exist.
func get[T any](ctx context.Context, c *Client, k kind, name string) (*T, error) {
	c.note(query{kind: k, fields: "metadata.name=" + name})
	found, err := c.of(k).Get(ctx, name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	} else if err != nil {
		return nil, failed("get", k, name, err)
	}
	object := new(T)
	return object, runtime.DefaultUnstructuredConverter.FromUnstructured(found.Object, object)
}

// each visits the objects page by page, so that a large cluster's fit in memory.
func each[T any](ctx context.Context, c *Client, k kind, o metav1.ListOptions, visit func(*T)) error {
	c.note(query{k, o.LabelSelector, o.FieldSelector})
	for o.Limit = 250; ; {
		page, err := c.of(k).List(ctx, o)
		if apierrors.IsNotFound(err) {
			return nil
		} else if err != nil {
			return fmt.Errorf("list %ss: %w", k.name, err)
		}
		for _, item := range page.Items {
			object := new(T)
			if err := runtime.DefaultUnstructuredConverter.FromUnstructured(item.Object, object); err != nil {
				return err
			}
			visit(object)
		}
		o.Continue = page.GetContinue()
		if o.Continue == "" {
			return nil
		}
	}
}

func encode(k kind, object any) (*unstructured.Unstructured, error) {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(object)
	if err != nil {
		return nil, err
	}
	u := &unstructured.Unstructured{Object: fields}
	u.SetGroupVersionKind(k.version().WithKind(k.name))
	return u, nil
}

func (c *Client) create(ctx context.Context, k kind, object any) error {
	u, err := encode(k, object)
	if err != nil {
		return err
	}
	_, err = c.of(k).Create(ctx, u, metav1.CreateOptions{FieldManager: fieldManager})
	return failed("create", k, u.GetName(), err)
}

// applyNamed uses server-side apply. RBAC can restrict it to one name even if it
// creates the object, unlike a POST. It fails if someone else has set other values.
func (c *Client) applyNamed(ctx context.Context, k kind, manager string, object any) error {
	u, err := encode(k, object)
	if err != nil {
		return err
	}
	unstructured.RemoveNestedField(u.Object, "metadata", "creationTimestamp")
	_, err = c.of(k).Apply(ctx, u.GetName(), u, metav1.ApplyOptions{FieldManager: manager})
	return failed("apply", k, u.GetName(), err)
}

// fields is a JSON object.
type fields = map[string]any

// patch sends a merge patch, and returns the object's new resource version.
func (c *Client) patch(ctx context.Context, k kind, name string, change fields) (string, error) {
	text, err := json.Marshal(change)
	if err != nil {
		return "", err
	}
	u, err := c.of(k).Patch(ctx, name, types.MergePatchType, text, metav1.PatchOptions{FieldManager: fieldManager})
	if err != nil {
		return "", failed("patch", k, name, err)
	}
	return u.GetResourceVersion(), nil
}

// delete deletes the observed object, and never a later one of the same name.
func (c *Client) delete(ctx context.Context, k kind, object metav1.Object, o metav1.DeleteOptions) error {
	o.Preconditions = &metav1.Preconditions{UID: new(object.GetUID())}
	err := c.of(k).Delete(ctx, object.GetName(), o)
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil
	}
	return failed("delete", k, object.GetName(), err)
}
