package policy

import (
	"fmt"
	"slices"
	"strings"
)

// Miss is a rule that nearly allows a connection.
type Miss struct {
	Cited
	Why      string
	distance int
}

// maxListed limits the number of items in a message.
const maxListed = 3

// nearest returns the allow rules that match either the peer or the port.
func nearest(rules []Cited, peer *End, c *Connection) (near []Miss) {
	for _, r := range rules {
		switch {
		case r.Action != Allow || r.Policy.Tier != Network || len(r.Peers) == 0:
		case r.hasPeer(peer):
			why := fmt.Sprintf("it allows port %s, and this is %d/%s", listed(r.Ports), c.Port, c.Protocol)
			near = append(near, Miss{Cited: r, Why: why})
		case r.hasPort(c):
			near = append(near, explainPeerMiss(r, peer))
		}
	}
	slices.SortStableFunc(near, func(a, b Miss) int { return a.distance - b.distance })
	return near[:min(len(near), maxListed)]
}

// explainPeerMiss explains why an End does not match the rule's closest peer.
func explainPeerMiss(r Cited, e *End) Miss {
	const far = 100
	miss := Miss{Cited: r, Why: "it allows " + listed(r.Peers), distance: far}
	if miss.ByName() && e.Kind == World && len(e.Names) == 0 {
		miss.Why += "; it also allows this address once the pod has resolved a matching name to it"
	} else if miss.ByName() && e.Kind == World {
		miss.Why += "; only the name that the pod queries counts, and not the target of its CNAME"
	}
	for _, p := range r.Peers {
		if p.Kind != Pod || e.Kind != Pod {
			continue
		}
		lacks := slices.DeleteFunc(slices.Clone(p.Pods), func(want Requirement) bool { return want.matches(e.Label) })
		if len(lacks) >= miss.distance {
			continue
		}
		miss.distance, miss.Why = len(lacks), "it requires "+lacks.String()
		if lacks.Names(ClusterLabel) {
			miss.Why += fmt.Sprintf(", and this pod is in %s: allow rules match only the local cluster unless they name others", e.Cluster)
		}
	}
	return miss
}

func listed[T any](all []T) string {
	var texts []string
	for _, one := range all[:min(len(all), maxListed)] {
		texts = append(texts, fmt.Sprint(one))
	}
	if more := len(all) - maxListed; more > 0 {
		texts = append(texts, fmt.Sprintf("%d more", more))
	}
	return strings.Join(texts, " and ")
}

func (p *Policy) String() string {
	if p.Guest {
		return p.Ref.String() + " of cluster " + p.Ref.Cluster
	}
	return p.Ref.String()
}

func (c Cited) String() string { return c.Name + " of " + c.Policy.String() }

func (m Miss) String() string { return m.Cited.String() + ": " + m.Why }

// Narrowed reports whether the connection is allowed subject to L7 rules.
func (v Verdict) Narrowed() bool { return v.Allowed && v.Reason == ByRule && v.By[0].L7 != nil }

// String explains the verdict.
func (v Verdict) String() string {
	if v.authenticated {
		return v.reason() + "; authentication is required: the other end must be a pod on the same node or behind WireGuard, with an allowed identity"
	}
	return v.reason()
}

func (v Verdict) reason() string {
	subject := "the pod"
	switch v.subject {
	case Host:
		subject = "the node"
	case Gateway:
		subject = "the gateway"
	}

	switch {
	case v.Reason == NoPod:
		return "policies apply to pods, nodes and gateways, and this is none of them"
	case v.Reason == OwnNode && v.subject == Gateway:
		return "a node reaches its own gateway proxy unless a Cilium rule denies it"
	case v.Reason == OwnNode:
		return "a node reaches its own pods unless a Cilium rule denies it"
	case v.Reason == Open:
		return "no policy isolates " + subject + ", and no rule denies it"
	case v.Reason == Isolated:
		return fmt.Sprintf("%s is isolated by %s, and no rule allows it", subject, listed(v.Isolating))
	case v.Reason == Guarded:
		return fmt.Sprintf("%s requires authentication, so its pods admit only the requests that have passed that, "+
			"their own node, and the directClients of its RoutePolicy", v.By[0].Policy)
	case v.Reason == Unauthenticated:
		return fmt.Sprintf("%s requires authentication, which needs two pods with WireGuard between their nodes", v.By[0])
	case v.Reason == NotSaid || v.Narrowed():
		var each []string
		for _, r := range v.By {
			if r.L7 == nil {
				each = append(each, fmt.Sprintf("%s allows any content for its own names", r))
			} else {
				each = append(each, fmt.Sprintf("%s allows only %s", r, r.L7))
			}
		}
		return listed(each)
	case v.Allowed:
		return v.By[0].String() + " allows it"
	}
	return v.By[0].String() + " denies it" + v.note
}

// denialNote returns Verdict.note.
func (v *Verdict) denialNote(subject, peer *End) string {
	if v.Allowed || v.Reason != ByRule || peer.Kind != Pod {
		return ""
	}
	i := slices.IndexFunc(v.By[0].Peers, func(p Peer) bool { return p.Matches(peer) })
	if i < 0 {
		return ""
	}

	matched := v.By[0].Peers[i]
	for _, r := range matched.Pods {
		if !r.matches(peer.Label) {
			return "; cluster " + peer.Cluster + " has not published the label " + r.Key + ", so it may have any value"
		}
	}
	if matched.isWidened() && peer.Cluster != subject.Cluster {
		return "; deny rules match all clusters unless they name some"
	}
	return ""
}

// ByName reports whether the rule has an FQDN peer.
func (m Miss) ByName() bool {
	return slices.ContainsFunc(m.Peers, func(p Peer) bool { return p.Name != "" })
}
