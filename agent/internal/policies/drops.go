package policies

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/policy"
)

// historyWindow is how far back drops are listed and policy try looks for connections. The
// kernel records up to 16,384 flows of that time, where a flow is a pair of ends and a TCP or
// UDP port. Policy try also knows all open TCP connections.
const historyWindow = time.Hour

// seenFlow is a connection that the kernel has recorded, with its ends resolved.
type seenFlow struct {
	policy.Seen
	policy.Connection
	from, to namedEnd
}

func (v view) resolveFlow(s policy.Seen) *seenFlow {
	f := &seenFlow{Seen: s, from: v.identifyEnd(s.PodIdentity, s.Pod), to: v.identifyEnd(s.PeerIdentity, s.Peer)}
	if s.Direction == policy.Ingress {
		f.from, f.to = f.to, f.from
		f.from.Within = v.sourceRange(&f.from.End)
		v.asRecorded(&f.from, s.Flow)
	}
	f.Connection = policy.Connection{
		From: f.from.End, To: f.to.End, Protocol: s.Protocol, Port: s.Port,
		Authenticated: v.authenticated(&f.from, &f.to),
	}
	return f
}

// identifyEnd returns the end with a recorded identity and address. The address
// may be a proxy's, or may have been reused since.
func (v view) identifyEnd(n identity.Number, a netip.Addr) namedEnd {
	p := v.endAt(a)
	p.End = v.end(n, a)
	if p.Kind == policy.Pod && p.identity != n {
		p.name = fmt.Sprintf("%s/%s/(identity %d)", p.Cluster, p.Labels[identity.NamespaceLabel], n)
		p.node.Cluster = p.Cluster
	}
	if p.Kind == policy.Gateway {
		p.name = fmt.Sprintf("%s (%s)", policy.Gateway, a)
	}
	return p
}

func (f *seenFlow) toAPI(d policy.Direction, effect, why string) api.PolicyFlow {
	return api.PolicyFlow{
		From: f.from.name, To: f.to.name, Port: f.Seen.Port, Protocol: f.Seen.Protocol.String(), Direction: d.String(),
		Effect: effect, Why: why, Count: f.Count, Last: f.Last,
	}
}

// denials returns the denials since a time, newest first.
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

// explainDenial names the policy that denied a flow when it was last seen.
// stillDenied is false if the current policies allow it.
func (f *snapshot) explainDenial(s *seenFlow) (flow api.PolicyFlow, stillDenied bool) {
	effect := api.EffectDropped
	if s.Denial == policy.Refused || s.Denial == policy.WouldRefuse {
		s.Said = &policy.Said{}
		effect = api.EffectRefused
	}
	if s.Denial.Audited() {
		effect = api.EffectAudited
	}
	now, stillDenied := s.deniedBy(f.policies)
	why := now
	revisions := f.history.at(s.Last)
	if len(revisions) == 0 && stillDenied {
		why = "the policies of that time are no longer known; currently " + now
	}
	for _, r := range revisions {
		if then, denied := s.deniedBy(r.policies); denied {
			why = then
			if !stillDenied {
				why += "; " + now
			} else if then != now {
				why += " (the policies have changed since)"
			}
			break
		}
	}
	return s.toAPI(s.Direction, effect, why), stillDenied
}

func (f *seenFlow) deniedBy(policies []*policy.Policy) (why string, denied bool) {
	if !f.Denial.Audited() {
		policies = policy.Enforced(policies)
	}
	c := f.Connection
	c.Carried = true // The record does not say whether a proxy took the connection past a primary plugin.
	verdict := policy.Decide(policies, f.Direction, &c)
	if verdict.Allowed && f.Direction == policy.Ingress && f.Denial == policy.Dropped {
		if refusal, refused := policy.Refuses(policies, &c); refused {
			verdict = refusal
		}
	}
	switch {
	case verdict.Allowed:
		return "it is allowed now", false
	case f.Denial == policy.Refused && verdict.Reason == policy.Isolated:
		return verdict.String() + " to be said", true
	default:
		return verdict.String(), true
	}
}

// maxDrops limits the drops that are explained at once.
const maxDrops = 500

// Drops returns this node's recent policy denials, newest first.
func (p *Policies) Drops() ([]api.PolicyFlow, error) {
	denied, err := p.denials(time.Now().Add(-historyWindow))
	v := p.cfg.view()
	now := p.applied.Load()
	all := []api.PolicyFlow{}
	for _, s := range denied[:min(len(denied), maxDrops)] {
		flow, _ := now.explainDenial(v.resolveFlow(s))
		if !p.synced() {
			flow.Why = "unknown: " + notSyncedMessage
		}
		all = append(all, flow)
	}
	return all, err
}

// A node writes at most one Event per second, and other Events need a share of
// that. Each pod gets at most maxEventsPerPod per eventWindow.
const (
	eventInterval, eventsPerInterval = 3 * time.Second, 2
	eventWindow, maxEventsPerPod     = 5 * time.Minute, 4
)

// emitDenialEvents reports denials as Events on pods, until ctx is done.
func (p *Policies) emitDenialEvents(ctx context.Context) {
	emitted := map[policy.Flow]bool{}
	perPod := map[netip.Addr]int{}
	since := time.Now()
	for wait.Sleep(ctx, eventInterval) {
		denied, _ := p.denials(since) // Drops reports the error.
		slices.SortStableFunc(denied, func(a, b policy.Seen) int { return cmp.Compare(perPod[a.Pod], perPod[b.Pod]) })
		v := p.cfg.view()
		left := eventsPerInterval
		for _, s := range denied[:min(len(denied), maxDrops)] {
			if left == 0 || emitted[s.Flow] || perPod[s.Pod] >= maxEventsPerPod {
				continue
			}
			emitted[s.Flow] = true
			if p.emitDenialEvent(v, s) {
				left--
				perPod[s.Pod]++
			}
		}
		if time.Since(since) > eventWindow {
			emitted = map[policy.Flow]bool{}
			perPod = map[netip.Addr]int{}
			since = time.Now()
		}
	}
}

func (p *Policies) emitDenialEvent(v view, s policy.Seen) bool {
	pod, ok := get(v, v.Addresses, identity.Address{Cluster: v.cluster, Prefix: hostPrefix(s.Pod)})
	if !ok || pod.Endpoint == "" || pod.Identity != s.PodIdentity {
		return false
	}
	f, stillDenied := p.applied.Load().explainDenial(v.resolveFlow(s))
	reason := "PolicyDenied"
	outcome := "was " + f.Effect
	if s.Denial.Audited() {
		reason = "PolicyWouldDeny"
		outcome = "would be denied"
	}
	if namespace, name, _ := strings.Cut(pod.Endpoint, "/"); stillDenied {
		p.cfg.Kubernetes.TellPod(namespace, name, reason, fmt.Sprintf("%s from %s to %s, %d/%s, %s: %s",
			f.Direction, f.From, f.To, f.Port, f.Protocol, outcome, f.Why))
	}
	return stillDenied
}
