package policies

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/scope"
	"causeway/observe/api"
	"causeway/policy"
)

// Export scopes precede all policies. These functions mirror the checks of
// datapath/bpf/lib/peer_scope.h.

func (v view) exportTo(cluster string) scope.Namespaces {
	peer, _ := get(v, v.Peers, table.Peer{Name: cluster})
	return peer.Scope.Export
}

// scopeDenial returns why a scope denies the connection of a local pod, or "".
// relay is sideQuestion.Relay.
func (v view) scopeDenial(d policy.Direction, subject, other *namedEnd, relay string) string {
	cluster := other.node.Cluster
	reason := datapath.DropScopeSource
	if d == policy.Ingress {
		reason = datapath.DropScopeDestination
		if relay != "" { // The tunnel's other end is the relaying node.
			cluster, _, _ = strings.Cut(relay, "/")
		}
	}
	namespace := subject.Labels[identity.NamespaceLabel]
	if subject.Kind != policy.Pod || subject.Cluster != v.cluster || v.exportTo(cluster).Has(namespace) {
		return ""
	}
	return fmt.Sprintf("%s: namespace %s is not exported to cluster %s", reason, namespace, cluster)
}

// inScope removes the targets that a client is hidden from, unless none would
// remain, like peer_scope_backends.h.
func (v view) inScope(client namedEnd, targets []netip.AddrPort) []netip.AddrPort {
	if !v.hasExportScope() {
		return targets
	}
	usable := slices.DeleteFunc(slices.Clone(targets), func(t netip.AddrPort) bool {
		backend := v.endAt(t.Addr())
		return v.scopeDenial(policy.Egress, &client, &backend, "") != ""
	})
	if len(usable) == 0 {
		return targets
	}
	return usable
}

// answerByScope completes an answer if a scope denies one of a trace's checks. It
// precedes the checks, which would send a hidden pod's name to the peer.
func (e *explainer) answerByScope(a *api.PolicyAnswer, tr trace) (denied bool) {
	skipped := api.PolicySide{Allowed: true, Why: "not evaluated, because a scope precedes all policies"}
	for _, c := range tr.checks {
		from, errFrom := e.locate(c.From, c.IPv6)
		to, errTo := e.locate(c.To, c.IPv6)
		if errFrom != nil || errTo != nil || c.outsideTunnel {
			continue // The check reports an error.
		}
		if c.Direction == policy.Egress && c.Entry != "" {
			continue // The backend's ingress follows, with the node that forwards the connection.
		}
		if why := e.scopeDenial(policy.Egress, &from, &to, ""); why != "" {
			a.Egress = api.PolicySide{Node: from.node.String(), Why: why}
			a.Ingress = skipped
			return true
		}
		if why := e.scopeDenial(policy.Ingress, &to, &from, c.Relay); why != "" {
			a.Egress, a.Ingress = skipped, api.PolicySide{Node: to.node.String(), Why: why}
			return true
		}
	}
	return false
}

func (v view) hasExportScope() bool {
	for peer := range withPrefix(v, v.Peers, "") {
		if !peer.Scope.Export.All() {
			return true
		}
	}
	return false
}
