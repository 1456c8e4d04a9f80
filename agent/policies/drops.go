package policies

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/agent/api"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/policy"
)

// recent is how far back drops are shown, and connections are tried.
const recent = time.Hour

// seenFlow is what the kernel has seen, with who the ends are.
type seenFlow struct {
	policy.Seen
	policy.Connection
	from, to place
}

func (v view) seen(s policy.Seen) *seenFlow {
	f := &seenFlow{Seen: s, from: v.was(s.PodIdentity, s.Pod), to: v.was(s.PeerIdentity, s.Peer)}
	if s.Direction == policy.Ingress {
		f.from, f.to = f.to, f.from
		f.from.Within = v.hiddenWithin(&f.from.End)
	}
	f.Connection = policy.Connection{From: f.from.End, To: f.to.End, Protocol: s.Protocol, Port: s.Port, Authenticated: v.authenticated(&f.from, &f.to)}
	return f
}

// was returns who an identity was at an address, which may be a proxy's, or another's by now.
func (v view) was(n identity.Number, a netip.Addr) place {
	p := v.at(a)
	if p.End = v.end(n, a); p.Kind == policy.Pod && p.identity != n {
		p.name, p.node.Cluster = fmt.Sprintf("%s/%s/(identity %d)", p.Cluster, p.Labels[identity.NamespaceLabel], n), p.Cluster
	}
	if p.Kind == policy.Gateway {
		p.name = fmt.Sprintf("%s (%s)", policy.Gateway, a)
	}
	return p
}

func (f *seenFlow) show(d policy.Direction, effect, why string) api.PolicyFlow {
	return api.PolicyFlow{
		From: f.from.name, To: f.to.name, Port: f.Seen.Port, Protocol: f.Seen.Protocol.String(), Direction: d.String(),
		Effect: effect, Why: why, Count: f.Count, Last: f.Last,
	}
}

// denials returns those since a time, the latest first.
func (p *Policies) denials(since time.Time) ([]policy.Seen, error) {
	maps := p.cfg.Kernel.View()
	if maps == nil {
		return nil, nil
	}
	all, err := maps.Denials()
	all = slices.DeleteFunc(all, func(s policy.Seen) bool { return s.Last.Before(since) })
	slices.SortFunc(all, func(a, b policy.Seen) int { return b.Last.Compare(a.Last) })
	return all, err
}

// why names the policy that denied a flow when it was last seen. still is false
// if the current policies allow it.
func (f *inForce) why(s *seenFlow) (flow api.PolicyFlow, still bool) {
	effect := api.EffectDropped
	if s.Denial == policy.Refused || s.Denial == policy.WouldRefuse {
		s.Said, effect = &policy.Said{}, api.EffectRefused
	}
	if s.Denial.Audited() {
		effect = api.EffectAudited
	}
	now, still := s.deniedBy(f.policies)
	why, revisions := now, f.history.at(s.Last)
	if len(revisions) == 0 && still {
		why = "the policies of that time are no longer known; currently " + now
	}
	for _, r := range revisions {
		if then, denied := s.deniedBy(r.policies); denied {
			if why = then; !still {
				why += "; " + now
			} else if then != now {
				why += " (the policies have changed since)"
			}
			break
		}
	}
	return s.show(s.Direction, effect, why), still
}

func (f *seenFlow) deniedBy(policies []*policy.Policy) (why string, denied bool) {
	if !f.Denial.Audited() {
		policies = policy.Enforced(policies)
	}
	switch verdict := policy.Decide(policies, f.Direction, &f.Connection); {
	case verdict.Allowed:
		return "it is allowed now", false
	case f.Denial == policy.Refused && verdict.Reason == policy.Isolated:
		return verdict.String() + " to be said", true
	default:
		return verdict.String(), true
	}
}

// mostDrops are explained at once.
const mostDrops = 500

// Drops returns this node's recent policy denials, newest first.
func (p *Policies) Drops() ([]api.PolicyFlow, error) {
	denied, err := p.denials(time.Now().Add(-recent))
	v, now, all := p.cfg.view(), p.now.Load(), []api.PolicyFlow{}
	for _, s := range denied[:min(len(denied), mostDrops)] {
		flow, _ := now.why(v.seen(s))
		if !p.synced() {
			flow.Why = "unknown: " + notSynced
		}
		all = append(all, flow)
	}
	return all, err
}

// A node writes an Event a second, and others than these need their turn. Each pod has
// at most eventsOfPod in eventsWithin.
const (
	eventsEvery, eventsAtOnce = 3 * time.Second, 2
	eventsWithin, eventsOfPod = 5 * time.Minute, 4
)

// tellPods says at pods what was denied, until ctx ends.
func (p *Policies) tellPods(ctx context.Context) {
	told, ofPod, since := map[policy.Sighting]bool{}, map[netip.Addr]int{}, time.Now()
	for wait.Sleep(ctx, eventsEvery) {
		denied, _ := p.denials(since) // Who asks for drops is told of a failure.
		slices.SortStableFunc(denied, func(a, b policy.Seen) int { return cmp.Compare(ofPod[a.Pod], ofPod[b.Pod]) })
		v, left := p.cfg.view(), eventsAtOnce
		for _, s := range denied[:min(len(denied), mostDrops)] {
			if left == 0 || told[s.Sighting] || ofPod[s.Pod] >= eventsOfPod {
				continue
			}
			if told[s.Sighting] = true; p.tellPod(v, s) {
				left, ofPod[s.Pod] = left-1, ofPod[s.Pod]+1
			}
		}
		if time.Since(since) > eventsWithin {
			told, ofPod, since = map[policy.Sighting]bool{}, map[netip.Addr]int{}, time.Now()
		}
	}
}

func (p *Policies) tellPod(v view, s policy.Seen) bool {
	pod, ok := get(v, v.Addresses, identity.Address{Cluster: v.cluster, Prefix: whole(s.Pod)})
	if !ok || pod.Endpoint == "" || pod.Identity != s.PodIdentity {
		return false
	}
	f, still := p.now.Load().why(v.seen(s))
	reason, did := "PolicyDenied", "was "+f.Effect
	if s.Denial.Audited() {
		reason, did = "PolicyWouldDeny", "would be denied"
	}
	if namespace, name, _ := strings.Cut(pod.Endpoint, "/"); still {
		p.cfg.Kubernetes.TellPod(namespace, name, reason, fmt.Sprintf("%s from %s to %s, %d/%s, %s: %s", f.Direction, f.From, f.To, f.Port, f.Protocol, did, f.Why))
	}
	return still
}
