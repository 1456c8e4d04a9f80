// Package routepolicy defines the RoutePolicy resource: its Go types and
// how its spec is decoded. Package gateway translates it.
package routepolicy

import (
	"encoding/json"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// The names of the resource.
const (
	Group      = "causeway.io"
	APIVersion = Group + "/v1"
	Kind       = "RoutePolicy"
	Resource   = "routepolicies"
	CRDName    = Resource + "." + Group
)

// Condition types, besides Gateway API's.
const (
	// ConditionClosed is true on a policy and on its targets while they reject
	// requests, because one of its access controls cannot be enforced.
	ConditionClosed = Group + "/Closed"
	// ConditionOverridden is true while a more specific policy replaces a setting.
	ConditionOverridden = "Overridden"
)

// RoutePolicy adds access controls and settings to routes.
type RoutePolicy struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitzero"`
	// Spec is for [Parse]. It stays JSON, so that a malformed policy neither fails
	// the list of all policies nor loses the fields that this release does not know.
	Spec   json.RawMessage `json:"spec,omitempty"`
	Status Status          `json:"status,omitzero"`
}

// Status has the outcome for each target, and a summary.
type Status struct {
	Conditions []metav1.Condition               `json:"conditions,omitempty"`
	Ancestors  []gatewayv1.PolicyAncestorStatus `json:"ancestors,omitempty"`
}

// RoutePolicyList is the API server's list of policies.
type RoutePolicyList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitzero"`
	Items           []RoutePolicy `json:"items"`
}

// DeepCopy returns a copy that shares no memory with p.
func (p *RoutePolicy) DeepCopy() *RoutePolicy {
	out := &RoutePolicy{TypeMeta: p.TypeMeta, ObjectMeta: *p.ObjectMeta.DeepCopy(), Spec: slices.Clone(p.Spec)}
	out.Status.Conditions = slices.Clone(p.Status.Conditions)
	for i := range p.Status.Ancestors {
		out.Status.Ancestors = append(out.Status.Ancestors, *p.Status.Ancestors[i].DeepCopy())
	}
	return out
}

// DeepCopyObject implements [runtime.Object].
func (p *RoutePolicy) DeepCopyObject() runtime.Object { return p.DeepCopy() }

// DeepCopyObject implements [runtime.Object].
func (l *RoutePolicyList) DeepCopyObject() runtime.Object {
	out := &RoutePolicyList{TypeMeta: l.TypeMeta, ListMeta: *l.ListMeta.DeepCopy()}
	for i := range l.Items {
		out.Items = append(out.Items, *l.Items[i].DeepCopy())
	}
	return out
}
