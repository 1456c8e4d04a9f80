// Package envoyconfig has Go types for CiliumEnvoyConfig and
// CiliumClusterwideEnvoyConfig, and for the result of translating one. Cilium's
// own types would import most of Cilium. Package gateway translates the objects.
package envoyconfig

import (
	"encoding/json"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// The API group, version and resources of the two kinds.
const (
	Group               = "cilium.io"
	Version             = "v2"
	Resource            = "ciliumenvoyconfigs"
	ClusterwideResource = "ciliumclusterwideenvoyconfigs"
)

// CiliumEnvoyConfig configures HTTP traffic to Services in its namespace.
type CiliumEnvoyConfig struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	// Spec is not decoded here, so that one malformed object cannot fail a list.
	Spec json.RawMessage `json:"spec,omitempty"`
	// Status is Causeway's addition. Cilium's CRD does not store it.
	Status Status `json:"status,omitzero"`
}

// CiliumClusterwideEnvoyConfig configures HTTP traffic to Services in any namespace.
type CiliumClusterwideEnvoyConfig CiliumEnvoyConfig

// Status reports whether an object is served.
type Status struct {
	Conditions []metav1.Condition `json:"conditions,omitempty"`
}

// CiliumEnvoyConfigList is the API server's list of that kind.
type CiliumEnvoyConfigList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata"`
	Items           []CiliumEnvoyConfig `json:"items"`
}

// CiliumClusterwideEnvoyConfigList is the API server's list of that kind.
type CiliumClusterwideEnvoyConfigList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata"`
	Items           []CiliumClusterwideEnvoyConfig `json:"items"`
}

// Fields returns the fields of an object of either kind, without copying them,
// or nil for any other object.
func Fields(o any) *CiliumEnvoyConfig {
	switch o := o.(type) {
	case *CiliumEnvoyConfig:
		return o
	case *CiliumClusterwideEnvoyConfig:
		return (*CiliumEnvoyConfig)(o)
	}
	return nil
}

func (c *CiliumEnvoyConfig) clone() *CiliumEnvoyConfig {
	return &CiliumEnvoyConfig{
		TypeMeta: c.TypeMeta, ObjectMeta: *c.ObjectMeta.DeepCopy(), Spec: slices.Clone(c.Spec),
		Status: Status{Conditions: slices.Clone(c.Status.Conditions)},
	}
}

// DeepCopyObject implements [runtime.Object].
func (c *CiliumEnvoyConfig) DeepCopyObject() runtime.Object { return c.clone() }

// DeepCopyObject implements [runtime.Object].
func (c *CiliumClusterwideEnvoyConfig) DeepCopyObject() runtime.Object {
	return (*CiliumClusterwideEnvoyConfig)(Fields(c).clone())
}

// DeepCopyObject implements [runtime.Object].
func (l *CiliumEnvoyConfigList) DeepCopyObject() runtime.Object {
	out := &CiliumEnvoyConfigList{TypeMeta: l.TypeMeta, ListMeta: *l.ListMeta.DeepCopy()}
	for i := range l.Items {
		out.Items = append(out.Items, *l.Items[i].clone())
	}
	return out
}

// DeepCopyObject implements [runtime.Object].
func (l *CiliumClusterwideEnvoyConfigList) DeepCopyObject() runtime.Object {
	out := &CiliumClusterwideEnvoyConfigList{TypeMeta: l.TypeMeta, ListMeta: *l.ListMeta.DeepCopy()}
	for i := range l.Items {
		out.Items = append(out.Items, CiliumClusterwideEnvoyConfig(*Fields(&l.Items[i]).clone()))
	}
	return out
}
