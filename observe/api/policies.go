package api

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"causeway/policy"
)

// Paths of network policies.
const (
	PathPolicies      = "/v1/policies"
	PathPolicyExplain = PathPolicies + "/explain"
	PathPolicyTry     = PathPolicies + "/try"
	PathPolicyDrops   = PathPolicies + "/drops"
	PathPolicyRules   = PathPolicies + "/rules" // ?cluster=&kind=&namespace=&name=
	PathPolicyCA      = PathPolicies + "/ca"
	PathPolicyConsent = PathPolicies + "/accepted"
)

// PolicyStatus is the rollout status of a cluster's policies.
type PolicyStatus struct {
	Cluster  string   `json:"cluster"`
	Policies []Policy `json:"policies"`
	// Mode is that of the responding node.
	Mode policy.Mode `json:"mode,omitzero"`
	// Accepted lists the clusters whose shared policies apply here.
	Accepted []string `json:"accepted,omitempty"`
	// Nodes counts the nodes that are not marked dead.
	Nodes int `json:"nodes"`
	// Waiting lists where policies are still pending. Problems lists errors that
	// waiting will not resolve.
	Waiting  []string `json:"waiting,omitempty"`
	Problems []string `json:"problems,omitempty"`
	// WaitingNodes repeats the entries of Waiting that name only a node, and no policy.
	WaitingNodes []string `json:"waitingNodes,omitempty"`
}

// Policy is a local policy or one shared by a peer.
type Policy struct {
	policy.Ref
	Version policy.ID `json:"version,string"`
	Audit   bool      `json:"audit,omitempty"`
	// Ignored is set in the mode "never". So is Audit, because the policy is not enforced.
	Ignored bool `json:"ignored,omitempty"`
	// Offered is true if the policy is not enforced because its cluster is not
	// accepted.
	Offered bool `json:"offered,omitempty"`
	// BetweenClusters is set in chained mode for a policy that Causeway enforces
	// between clusters, and otherwise leaves to the primary CNI plugin.
	BetweenClusters bool `json:"betweenClusters,omitempty"`
	// Pending is set until all nodes have reported that they enforce this version.
	Pending bool `json:"pending,omitempty"`
	// Refused names the fields that are not honoured.
	Refused string `json:"refused,omitempty"`
	// Warning explains why the policy may allow less than it appears to.
	Warning string        `json:"warning,omitempty"`
	Shared  []PolicyShare `json:"shared,omitempty"`
	// NeedsKeys is set if the policy uses Secrets or the inspection CA. KeyProblem
	// then names a key that a node cannot use, and AwaitsKey one that is pending.
	NeedsKeys  bool   `json:"needsKeys,omitempty"`
	KeyProblem string `json:"keyProblem,omitempty"`
	AwaitsKey  string `json:"awaitsKey,omitempty"`
}

// InspectionCA is the root of the certificates that TLS inspection issues.
type InspectionCA struct {
	// Bundle is in PEM form.
	Bundle string `json:"bundle"`
}

// InspectionCA returns the root of a cluster without Kubernetes, which is created
// on first use.
func (c *Client) InspectionCA(ctx context.Context) (InspectionCA, error) {
	return get[InspectionCA](ctx, c, PathPolicyCA)
}

// PolicyShare is the status of a shared policy in one target cluster.
type PolicyShare struct {
	Cluster string `json:"cluster"`
	State   string `json:"state"`
	Why     string `json:"why,omitempty"`
}

// States of a PolicyShare.
const (
	ShareInForce     = "InForce"
	SharePending     = "Pending"
	ShareNotAccepted = "NotAccepted"
	ShareFailed      = "Failed"
)

// PolicyResult is the outcome for one object: created, configured, unchanged or
// deleted.
type PolicyResult struct {
	policy.Ref
	Action string `json:"action"`
}

// PolicyQuestion asks whether a connection is allowed. From and To use the CLI's
// syntax.
type PolicyQuestion struct {
	From     string `json:"from"`
	To       string `json:"to"`
	Port     uint16 `json:"port"`
	Protocol string `json:"protocol"`
	IPv6     bool   `json:"ipv6,omitempty"`
	// Request and the following fields are optional L7 details: an HTTP request
	// such as "GET /path" with its headers, a DNS query, or a TLS SNI.
	Request    string   `json:"request,omitempty"`
	Headers    []string `json:"headers,omitempty"`
	Query      string   `json:"query,omitempty"`
	ServerName string   `json:"serverName,omitempty"`
}

// PolicyAnswer is the verdict for one source and destination. A service gets one
// for each kind of backend.
type PolicyAnswer struct {
	From     string     `json:"from"`
	To       string     `json:"to"`
	Port     uint16     `json:"port"`
	Protocol string     `json:"protocol"`
	Allowed  bool       `json:"allowed"`
	Egress   PolicySide `json:"egress"`
	Ingress  PolicySide `json:"ingress"`
	// Via describes the steps between From and To, such as gateways and routes.
	Via []string `json:"via,omitempty"`
	// AskNode is the client's node, as CLUSTER/NODE, if the verdict may depend on
	// the client's DNS responses or routes, which the responding agent lacks.
	AskNode string `json:"askNode,omitempty"`
	// Notes point out likely mistakes in the question.
	Notes []string `json:"notes,omitempty"`
}

// PolicySide is the verdict at one end of a connection.
type PolicySide struct {
	// Node is the enforcing node, as CLUSTER/NODE.
	Node    string `json:"node,omitempty"`
	Allowed bool   `json:"allowed"`
	Why     string `json:"why"`
	// Policy and Rule identify the deciding rule, if any.
	Policy string   `json:"policy,omitempty"`
	Rule   string   `json:"rule,omitempty"`
	Nearly []string `json:"nearly,omitempty"`
	// Audit explains why policies in audit mode would deny the connection.
	Audit string `json:"audit,omitempty"`
	// Mode describes the policy mode of Node's cluster, unless it is the default.
	Mode string `json:"mode,omitempty"`
}

// PolicyFlow aggregates connections that a policy affected or would affect.
type PolicyFlow struct {
	From      string    `json:"from"`
	To        string    `json:"to"`
	Port      uint16    `json:"port"`
	Protocol  string    `json:"protocol"`
	Direction string    `json:"direction"`
	Effect    string    `json:"effect"`
	Why       string    `json:"why"`
	Count     uint64    `json:"count"`
	Last      time.Time `json:"last"`
}

// Effects of a PolicyFlow.
const (
	EffectDropped = "dropped"
	EffectRefused = "refused" // an HTTP request, DNS query or SNI was denied
	EffectAudited = "audited"

	EffectCut      = "cut"
	EffectOpened   = "opened"
	EffectNarrowed = "narrowed" // the verdict would depend on FQDN or L7 rules
)

// PolicyStatus returns the current status of the cluster's policies.
func (c *Client) PolicyStatus(ctx context.Context) (PolicyStatus, error) {
	return get[PolicyStatus](ctx, c, PathPolicies)
}

// PolicyFile holds policy manifests and their default namespace.
type PolicyFile struct {
	Manifests []byte
	Namespace string
}

func (c *Client) sendPolicies(ctx context.Context, method, path string, f PolicyFile, answer any) error {
	return c.do(ctx, method, path+"?namespace="+url.QueryEscape(f.Namespace), "application/yaml", f.Manifests, answer)
}

// ApplyPolicies applies the policies in f. If any is rejected, none is applied.
func (c *Client) ApplyPolicies(ctx context.Context, f PolicyFile) (results []PolicyResult, err error) {
	err = c.sendPolicies(ctx, http.MethodPost, PathPolicies+c.dryRun, f, &results)
	return results, err
}

// DeletePolicies deletes the policies in f.
func (c *Client) DeletePolicies(ctx context.Context, f PolicyFile) (results []PolicyResult, err error) {
	err = c.sendPolicies(ctx, http.MethodDelete, PathPolicies+c.dryRun, f, &results)
	return results, err
}

// DeletePolicy deletes the policy named [KIND/][NAMESPACE/]NAME.
func (c *Client) DeletePolicy(ctx context.Context, name string) (results []PolicyResult, err error) {
	err = c.do(ctx, http.MethodDelete, PathPolicies+"?name="+url.QueryEscape(name), "", nil, &results)
	return results, err
}

// AcceptPolicies sets whether the policies shared by a peer are enforced.
func (c *Client) AcceptPolicies(ctx context.Context, cluster string, accept bool) error {
	method := http.MethodPut
	if !accept {
		method = http.MethodDelete
	}
	return c.do(ctx, method, namedPath(PathPolicyConsent, cluster), "", nil, nil)
}

// ExplainPolicy explains whether policy allows the connection described by q.
func (c *Client) ExplainPolicy(ctx context.Context, q PolicyQuestion) (answers []PolicyAnswer, err error) {
	err = c.send(ctx, http.MethodPost, PathPolicyExplain, q, &answers)
	return answers, err
}

// TryPolicies returns the node's flows from the last hour whose verdict the
// policies in f would change.
func (c *Client) TryPolicies(ctx context.Context, f PolicyFile) (changes []PolicyFlow, err error) {
	err = c.sendPolicies(ctx, http.MethodPost, PathPolicyTry, f, &changes)
	return changes, err
}

// PolicyDrops returns the flows that policy denied on the node in the last hour.
func (c *Client) PolicyDrops(ctx context.Context) ([]PolicyFlow, error) {
	return get[[]PolicyFlow](ctx, c, PathPolicyDrops)
}
