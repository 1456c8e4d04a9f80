package kube

import (
	"encoding/json"
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Entry is an object in the form sent to the API server.
type Entry struct {
	*unstructured.Unstructured
}

// OfKind returns an empty unstructured object, for kinds of which few fields are
// used. Importing their API group would add up to half a megabyte to the binary.
func OfKind(apiVersion, kind string) Entry {
	return Entry{&unstructured.Unstructured{Object: map[string]any{"apiVersion": apiVersion, "kind": kind}}}
}

// Named returns an entry that identifies an object. namespace is empty for cluster-scoped kinds.
func Named(apiVersion, kind, namespace, name string) Entry {
	e := OfKind(apiVersion, kind)
	e.SetNamespace(namespace)
	e.SetName(name)
	return e
}

// Entries converts typed objects to entries, without status and unset timestamps.
func Entries(objects []runtime.Object) (out []Entry, err error) {
	for _, object := range objects {
		fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(object)
		if err != nil {
			return nil, fmt.Errorf("install: %w", err)
		}
		RemoveEmptyFields(fields)
		out = append(out, Entry{&unstructured.Unstructured{Object: fields}})
	}
	return out, nil
}

// RemoveEmptyFields removes the empty fields that typed objects marshal.
func RemoveEmptyFields(fields map[string]any) {
	delete(fields, "status")
	for _, path := range [][]string{
		{"metadata", "creationTimestamp"}, {"spec", "template", "metadata", "creationTimestamp"},
	} {
		unstructured.RemoveNestedField(fields, path...)
	}
	claims, _, _ := unstructured.NestedSlice(fields, "spec", "volumeClaimTemplates")
	for _, claim := range claims {
		if claim, ok := claim.(map[string]any); ok {
			delete(claim, "status")
			unstructured.RemoveNestedField(claim, "metadata", "creationTimestamp")
		}
	}
	if claims != nil {
		_ = unstructured.SetNestedSlice(fields, claims, "spec", "volumeClaimTemplates") // it was already a slice
	}
}

func (e Entry) String() string {
	if e.GetNamespace() == "" {
		return e.GetKind() + " " + e.GetName()
	}
	return e.GetKind() + " " + e.GetNamespace() + "/" + e.GetName()
}

// Resource returns the API resource of the entry's kind.
func (e Entry) Resource() schema.GroupVersionResource {
	plural, _ := meta.UnsafeGuessKindToResource(e.GroupVersionKind()) // correct for all installed kinds
	return plural
}

// Condition reports whether a status condition is true, and its message.
func Condition(object *unstructured.Unstructured, kind string) (message string, holds bool) {
	conditions, _, _ := unstructured.NestedSlice(object.Object, "status", "conditions")
	for _, c := range conditions {
		if fields, _ := c.(map[string]any); fields["type"] == kind {
			message, _ = fields["message"].(string)
			return message, fields["status"] == "True"
		}
	}
	return "", false
}

// SpecManagedBy reports whether an object's spec has field managers, and only
// the given ones. Labels and annotations, such as Argo CD's, are not ownership.
func SpecManagedBy(o *unstructured.Unstructured, managers ...string) (managed bool) {
	for _, f := range o.GetManagedFields() {
		var fields map[string]json.RawMessage
		if text, err := json.Marshal(f.FieldsV1); err != nil || json.Unmarshal(text, &fields) != nil {
			return false
		}
		if fields["f:spec"] != nil && f.Subresource == "" {
			managed = slices.Contains(managers, f.Manager)
			if !managed {
				return false
			}
		}
	}
	return managed
}
