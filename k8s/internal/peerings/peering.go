// Package peerings defines the Peering resource, reads it with its Secret, and
// writes its status.
package peerings

import (
	"cmp"
	"slices"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/records"
	"causeway/internal/kinds"
	"causeway/internal/scope"
)

// Definition is the CRD.
var Definition = kinds.Named(Kind).Definition()

// Names of the resource.
const (
	Group      = "causeway.io"
	APIVersion = Group + "/v1"
	Kind       = "Peering"
	Resource   = "peerings"
	CRDName    = Resource + "." + Group
	// SecretKey is fixed, so that a Peering cannot use an unrelated Secret.
	SecretKey = "sharedSecret"
)

// Condition types.
const (
	Accepted  = "Accepted"
	Connected = "Connected"
	Ready     = "Ready"
)

// A Peering connects the cluster with the one that has the Peering's name.
type Peering struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              Spec   `json:"spec"`
	Status            Status `json:"status,omitzero"`
}

// Spec is described in [Definition].
type Spec struct {
	Endpoints        []string           `json:"endpoints,omitempty"`
	TransitEndpoints []string           `json:"transitEndpoints,omitempty"`
	Path             records.PathChoice `json:"path,omitempty"`
	SecretRef        struct {
		Name string `json:"name"`
	} `json:"secretRef,omitzero"`

	AllowNodeAddressChange bool   `json:"allowNodeAddressChange,omitempty"`
	ReplaceCA              string `json:"replaceCA,omitempty"`
	Via                    string `json:"via,omitempty"`
	Relay                  *bool  `json:"relay,omitempty"`

	// Export and Import are pointers, because an empty list differs from none.
	Export *[]string `json:"export,omitempty"`
	Import *[]string `json:"import,omitempty"`

	Labels map[string]string `json:"labels,omitempty"`
	PodIPs string            `json:"podIPs,omitempty"`

	Introduce           bool        `json:"introduce,omitempty"`
	AcceptIntroductions *Acceptance `json:"acceptIntroductions,omitempty"`
	Introduced          Introduced  `json:"introduced,omitzero"`
}

// AllNamespaces in spec.import stands for every namespace, also those that are not exported.
const AllNamespaces = "*"

// Scope returns the spec's scope. A list that the CRD would reject counts as empty.
func (s *Spec) Scope() scope.Scope {
	parse := func(list *[]string) (n scope.Namespaces) {
		if list != nil {
			n, _ = scope.Only(*list...)
		}
		return n
	}

	if s.Import != nil && slices.Contains(*s.Import, AllNamespaces) {
		return scope.Scope{Export: parse(s.Export)}
	}
	return scope.Scope{Export: parse(s.Export), Import: parse(cmp.Or(s.Import, s.Export))}
}

// SetScope is the inverse of Scope, for sets that list their members.
func (s *Spec) SetScope(to scope.Scope) {
	list := func(n scope.Namespaces) *[]string {
		if n.All() {
			return nil
		}
		names, _ := n.Names()
		return new(append([]string{}, names...))
	}
	s.Export, s.Import = list(to.Export), list(to.Import)
	if s.Import == nil && s.Export != nil {
		s.Import = &[]string{AllNamespaces}
	}
}

// Status is described in [Definition].
type Status struct {
	ObservedGeneration int64 `json:"observedGeneration"`
	// ClusterID, Path and PeerCA are null rather than omitted, which removes them in a merge patch.
	ClusterID  *int64              `json:"clusterID"`
	Path       *records.PathChoice `json:"path"`
	PeerCA     *string             `json:"peerCA"`
	Conditions []metav1.Condition  `json:"conditions"`
	// LastCheckTime is set by [Client.SetStatus].
	LastCheckTime metav1.Time `json:"lastCheckTime,omitzero"`
}

// StatusFor returns the status for a standing. invalid is the result of
// [declaration.Declaration.Check].
func (p *Peering) StatusFor(s declaration.Standing, invalid *declaration.Standing) Status {
	status := Status{ObservedGeneration: p.Generation, Conditions: slices.Clone(p.Status.Conditions)}
	set := func(kind string, holds bool, why declaration.Standing) {
		c := metav1.Condition{
			Type: kind, Status: metav1.ConditionFalse, Reason: why.Reason, Message: why.Message,
			ObservedGeneration: p.Generation,
		}
		if holds {
			c.Status = metav1.ConditionTrue
		}
		meta.SetStatusCondition(&status.Conditions, c)
	}
	set(Ready, s.Reason == declaration.ReasonConnected, s)
	set(Accepted, invalid == nil,
		*cmp.Or(invalid, &declaration.Standing{Reason: Accepted, Message: "the spec and the Secret are valid"}))
	if s.PeerID != 0 {
		status.ClusterID = new(int64(s.PeerID))
		if s.Path != "" {
			status.Path = new(s.Path)
		}
		if s.PeerCA != "" {
			status.PeerCA = new(s.PeerCA)
		}
		s = declaration.Standing{Reason: declaration.ReasonConnected, Message: "the clusters have exchanged certificates"}
	}
	set(Connected, status.ClusterID != nil, s)
	return status
}

// ReasonNotChecked is the reason of the Ready condition while no controller checks
// the connection.
const ReasonNotChecked = "NotChecked"

// unchecked returns the status with Ready unknown. The rest stays, because the
// clusters still trust each other.
func (p *Peering) unchecked(message string) Status {
	status := p.Status
	status.Conditions = slices.Clone(status.Conditions)
	meta.SetStatusCondition(&status.Conditions, metav1.Condition{
		Type: Ready, Status: metav1.ConditionUnknown, Reason: ReasonNotChecked, Message: message,
		ObservedGeneration: p.Generation,
	})
	return status
}

// unreachable reports whether the last attempt to contact the peer failed.
func (p *Peering) unreachable() bool {
	c := meta.FindStatusCondition(p.Status.Conditions, Ready)
	return c != nil && c.Reason == declaration.ReasonPeerUnreachable
}

// problem returns why the cluster last failed to join the peer, or "".
func (p *Peering) problem() string {
	c := meta.FindStatusCondition(p.Status.Conditions, Ready)
	if c == nil || (c.Reason != declaration.ReasonConflict && c.Reason != declaration.ReasonConnectFailed) {
		return ""
	}
	return c.Message
}
