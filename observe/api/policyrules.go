package api

import (
	"context"
	"net/url"

	"causeway/policy"
)

// PolicyRules describes a policy of any kind in one form, for display.
type PolicyRules struct {
	policy.Ref
	Audit   bool `json:"audit,omitempty"`
	Ignored bool `json:"ignored,omitempty"`
	// Offered and Refused are as in [Policy]. An offered policy has no Specs.
	Offered bool         `json:"offered,omitempty"`
	Refused string       `json:"refused,omitempty"`
	Specs   []PolicySpec `json:"specs"`
}

// PolicySpec holds the rules for one selection of pods or nodes.
type PolicySpec struct {
	Subject string `json:"subject"`
	// DefaultDeny lists the directions in which unmatched traffic is denied.
	DefaultDeny []string     `json:"defaultDeny,omitempty"`
	Rules       []PolicyRule `json:"rules,omitempty"`
}

// PolicyRule is one rule. It omits the values of HTTP headers.
type PolicyRule struct {
	// Name is the rule's field path, such as "spec.ingress[0]".
	Name      string   `json:"name"`
	Direction string   `json:"direction"`
	Action    string   `json:"action"` // allow, deny or pass
	Peers     []string `json:"peers"`
	Ports     []string `json:"ports,omitempty"` // empty means all
	L7        string   `json:"l7,omitempty"`
	// Authenticated requires traffic to use WireGuard or stay on one node.
	Authenticated bool `json:"authenticated,omitempty"`
}

// PolicyRules returns a policy of the agent's cluster, or one shared with it.
func (c *Client) PolicyRules(ctx context.Context, ref policy.Ref) (*PolicyRules, error) {
	query := url.Values{"cluster": {ref.Cluster}, "kind": {ref.Kind}, "namespace": {ref.Namespace}, "name": {ref.Name}}
	return get[*PolicyRules](ctx, c, PathPolicyRules+"?"+query.Encode())
}
