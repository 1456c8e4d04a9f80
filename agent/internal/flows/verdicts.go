package flows

import (
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/observe/flow"
	"causeway/policy"
)

// Policies names the policies behind a verdict. See policies.Policies.
type Policies interface {
	Deciding(s policy.Flow, denial policy.Denial, names []string, at time.Time) []policy.Ref
	Changed() time.Time
}

const (
	// verdictLifetime bounds how long a change of a namespace's labels is missed.
	verdictLifetime = 10 * time.Second
	// verdictBudget is the time per second that may be spent evaluating policies.
	// A scan can make every verdict a cache miss; its records then name no policy.
	verdictBudget = 20 * time.Millisecond
	// minVerdicts are evaluated per second however long they take.
	minVerdicts = 50
	// maxPolicies bounds the policies that one record names.
	maxPolicies = 8
)

// verdicts caches the policies that decide about connections.
type verdicts struct {
	policies Policies
	known    cache[verdictKey, []flow.Policy]
	// changed is Policies.Changed, and cleared when known was last emptied.
	changed, cleared time.Time
	// spent and evaluated count since second.
	second    time.Time
	spent     time.Duration
	evaluated int
}

type verdictKey struct {
	policy.Flow
	denial policy.Denial
	// names is the destination if it has DNS names.
	names *flow.Who
	// stale is set for a verdict from before the last change.
	stale bool
}

func (v *verdicts) refresh(now time.Time) {
	if changed := v.policies.Changed(); !changed.Equal(v.changed) || now.Sub(v.cleared) > verdictLifetime {
		v.known.clear()
		v.changed = changed
		v.cleared = now
	}
	if now.Sub(v.second) > time.Second {
		v.second = now
		v.spent = 0
		v.evaluated = 0
	}
}

// deciding returns the policies for a record's direction. to is its destination,
// or a backend in place of a Service.
func (v *verdicts) deciding(r *flow.Record, to flow.End, protocol policy.Protocol, denial policy.Denial) []flow.Policy {
	pod := r.Source
	peer := to
	direction := policy.Egress
	if r.Direction == flow.Ingress {
		pod, peer, direction = peer, pod, policy.Ingress
	}
	s := policy.Flow{
		Direction: direction, Pod: pod.IP, PodIdentity: pod.Identity, Peer: peer.IP, PeerIdentity: peer.Identity,
		Protocol: protocol, Port: to.Port,
	}
	key := verdictKey{Flow: s, denial: denial, stale: r.Time.Before(v.changed)}
	if len(to.Names) > 0 {
		key.names = to.Who
	}
	// Rules select pods by identity, so all of a workload's pods share an entry.
	if peer.Identity > identity.MaxReserved {
		key.Pod = netip.Addr{}
		key.Peer = netip.IPv4Unspecified()
		if peer.IP.Is6() {
			key.Peer = netip.IPv6Unspecified()
		}
	}
	named, ok := v.known.get(key)
	if ok || (v.spent > verdictBudget && v.evaluated >= minVerdicts) {
		return named
	}
	began := time.Now()
	refs := v.policies.Deciding(s, denial, to.Names, r.Time)
	v.spent += time.Since(began)
	v.evaluated++
	for _, ref := range refs[:min(len(refs), maxPolicies)] {
		named = append(named, flow.Policy(ref))
	}
	// A denial without a policy is a race with a change, which must not last.
	if len(named) > 0 || denial == 0 {
		v.known.put(key, named)
	}
	return named
}
