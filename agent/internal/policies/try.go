package policies

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/policy"
)

// try reports how documents would change the verdicts of this node's recent
// connections.
func (p *Policies) try(ctx context.Context, documents []policy.Document) ([]api.PolicyFlow, error) {
	now, err := p.currentSynced(ctx)
	if err != nil {
		return nil, err
	}
	candidates := map[policy.Ref]policy.Document{}
	for _, d := range documents {
		if d.IsPolicy() && newEntry(d.Cluster, d, true).selectsNodes {
			return nil, api.Invalid(`%s selects nodes, whose connections are not recorded; `+
				`apply it with causeway.io/audit: "true", and see clustermesh policy drops`, d.Ref)
		}
		d.Audit = "" // Evaluate it as if it were enforced.
		candidates[d.Ref] = d
	}
	after, err := p.candidatePolicies(ctx, now, candidates)
	since := time.Now().Add(-historyWindow)
	var pods []identity.Endpoint
	for ep := range withPrefix(p.cfg.view(), p.cfg.Tables.Endpoints, "") {
		pods = append(pods, *ep)
	}
	seen, errSeen := p.cfg.RecentFlows(pods)
	denied, errDenied := p.denials(since)
	resolved := func(_, _ netip.Addr) []string { return nil }
	var errNames error
	if kernel := p.cfg.Kernel.View(); kernel != nil {
		resolved, errNames = kernel.ResolvedNames()
	}
	v := p.cfg.view()
	before := policy.Enforced(now.policies)
	changes := []api.PolicyFlow{}
	nodes := v.nodeIdentities()
	for _, s := range slices.Concat(seen, denied) {
		if s.Last.Before(since) || s.Denial > policy.Dropped || ctx.Err() != nil {
			continue
		}
		if n, ok := nodes[s.Peer]; ok && s.Direction == policy.Egress {
			s.PeerIdentity = n // Flow records know only the primary addresses of nodes.
		}
		f := v.resolveFlow(s)
		if s.Direction == policy.Egress {
			f.To.Names = resolved(s.Pod, s.Peer)
		}
		was, _, _ := p.effect(before, f)
		if was == api.EffectOpened && f.To.Names == nil {
			f.To.Names = []string{} // With no cached answer, no new FQDN rule covers it.
		}
		for _, end := range []*policy.End{&f.From, &f.To} {
			if namespace, ok := candidates[namespaceOf(end.Cluster, end.Labels)]; ok {
				end.Namespace = namespace.Labels
			}
		}
		if would, d, verdict := p.effect(after, f); would != was && f.From.Kind != policy.Stranger &&
			f.To.Kind != policy.Stranger {
			changes = append(changes, f.toAPI(d, would, verdict))
		}
	}
	return changes, errors.Join(err, errSeen, errDenied, errNames, ctx.Err())
}

// candidatePolicies returns the policies that would be enforced if candidates
// were applied, and the mode did not suspend them.
func (p *Policies) candidatePolicies(
	ctx context.Context, now *snapshot, candidates map[policy.Ref]policy.Document,
) (all []*policy.Policy, err error) {
	entries := maps.Clone(now.entries)
	for ref, d := range candidates {
		if !ref.IsPolicy() {
			continue
		}
		entries[ref.Key()] = newEntry(d.Cluster, d, true)
		for k := p.cfg.Kubernetes; k != nil && !k.Follow(entries[ref.Key()].kinds); {
			if !wait.Sleep(ctx, pollInterval) {
				return nil, ctx.Err()
			}
		}
	}
	v := p.cfg.view()
	find := func(r *policy.Reference) []policy.Document {
		found := slices.DeleteFunc(v.find(r),
			func(d policy.Document) bool { _, replaced := candidates[d.Ref]; return replaced })
		for _, d := range candidates {
			if d.Kind == r.Kind && !r.OfPeers && r.Selects(&d) {
				found = append(found, d)
			}
		}
		for i, d := range found {
			if d.Kind == policy.KindService {
				name := lb.Name{Namespace: d.Namespace, Name: d.Name}
				found[i].Addresses = withBackends(d.Addresses,
					v.remoteBackends(name, now.remote.Backends[name.String()], p.cfg.Mesh))
			}
		}
		return found
	}
	for _, e := range entries {
		if e.parsed != nil && e.document.Audit != "true" {
			all = append(all, e.parsed.WithAliases(now.remote.allAliases()).Resolve(v.cluster, find))
		}
	}
	if isolation := now.mode.Isolation(v.cluster); isolation != nil {
		all = append(all, isolation.Resolve(v.cluster, find))
	}
	return all, nil
}

// effect evaluates the sides of a connection that are in this cluster, and
// returns the more restrictive result.
func (p *Policies) effect(policies []*policy.Policy, f *seenFlow) (effect string, side policy.Direction, why string) {
	effect = api.EffectOpened
	for _, d := range []policy.Direction{f.Direction, 1 - f.Direction} {
		subject := &f.from
		peer := &f.to
		if d == policy.Ingress {
			subject, peer = peer, subject
		}
		if subject.Cluster != p.cfg.Node.Cluster || p.applied.Load().primary.decides(policies, d, subject, peer) {
			continue
		}
		c := f.Connection
		c.Carried = crossesClusters(subject, peer)
		switch v := policy.Decide(policies, d, &c); {
		case !v.Allowed && peer.Kind == policy.World && f.To.Names == nil &&
			slices.ContainsFunc(v.Near, policy.Miss.ByName):
			effect, side, why = api.EffectNarrowed, d, v.Near[slices.IndexFunc(v.Near, policy.Miss.ByName)].String()
		case !v.Allowed:
			return api.EffectCut, d, v.String()
		case v.Narrowed():
			effect, side, why = api.EffectNarrowed, d, v.String()
		case why == "":
			side, why = d, v.String()
		}
	}
	return effect, side, why
}
