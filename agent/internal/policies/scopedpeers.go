package policies

import (
	"context"
	"slices"
	"strings"

	"causeway/internal/scope"
	"causeway/observe/api"
	"causeway/policy"
)

// A peer with a limited scope gets verdicts without their reasons. Rules, near
// misses and error messages can all name namespaces that it must not see.

// exportsTo returns a peer's export scope.
func (v view) exportsTo(peer string) scope.Namespaces { return v.Exports(v.read, peer) }

// sideForScopedPeer is sideForPeer for such a peer. A hidden pod gets the same
// response as one that does not exist.
func (e *explainer) sideForScopedPeer(ctx context.Context, q sideQuestion, export scope.Namespaces) peerResponse {
	for _, name := range []string{q.From, q.To} {
		if end, err := e.locate(name, q.IPv6); err != nil || !e.showsEnd(end, export) {
			return peerResponse{Side: api.PolicySide{Why: "the scope that cluster " + e.cluster + " exports has no such endpoint"}}
		}
	}

	a, err := e.sideForPeer(ctx, q)
	why := "cluster " + e.cluster + " denies it; its scope hides the rules"
	switch {
	case err != nil:
		why = "cluster " + e.cluster + " cannot evaluate this; run policy explain there"
	case a.Side.Allowed:
		why = "cluster " + e.cluster + " allows it; its scope hides the rules"
	case a.ByEgress:
		why = "the client's own egress rules deny the backend; the scope of cluster " + e.cluster + " hides the details"
	}
	a.Side = api.PolicySide{Allowed: err == nil && a.Side.Allowed, Why: why}
	return a
}

// showsEnd hides the pods of third clusters too.
func (e *explainer) showsEnd(end namedEnd, export scope.Namespaces) bool {
	if end.Kind == policy.RemoteNode || end.node.Node == "" || end.node.Cluster == e.peer {
		return true
	}
	endpoint, own := strings.CutPrefix(end.name, e.cluster+"/")
	namespace, _, _ := strings.Cut(endpoint, "/")
	return own && export.Has(namespace) && !e.IsLocalNamespace(e.read, e.cluster, namespace)
}

// withoutDetails returns a response to a status request that has only the state of
// the peer's own policies.
func withoutDetails(a peerResponse, cluster string) peerResponse {
	ask := "run clustermesh policy status in cluster " + cluster + " for details"
	replace := func(texts []string) []string { return slices.Repeat([]string{ask}, min(len(texts), 1)) }
	if a.Error != "" {
		return peerResponse{Error: "the query failed: " + ask}
	}
	s := api.PolicyStatus{Waiting: replace(a.Status.Waiting), Problems: replace(a.Status.Problems)}
	for _, p := range a.Status.Policies {
		one := api.Policy{Ref: p.Ref, Version: p.Version, Offered: p.Offered}
		if p.Refused != "" {
			one.Refused = "it was rejected: " + ask
		}
		s.Policies = append(s.Policies, one)
	}
	return peerResponse{Side: a.Side, ByEgress: a.ByEgress, Status: s}
}
