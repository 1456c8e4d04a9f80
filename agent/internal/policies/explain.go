package policies

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"

	"causeway/lb/routing/match"
	"causeway/observe/api"
	"causeway/policy"
)

// explainer answers one question from one snapshot. It traces the connection
// through frontends, gateways and routes (trace.go). Each check along the path
// is then evaluated by its subject's cluster (evaluate.go).
type explainer struct {
	*Policies
	view
	snapshot *snapshot
	// peer is the cluster that asks, or empty for a user.
	peer string
	// These are computed on first use.
	routes      func() *match.Index
	nodeReports func() map[string]nodeReport
}

func (p *Policies) newExplainer(ctx context.Context, now *snapshot, peer string) *explainer {
	v := p.cfg.view()
	return &explainer{
		Policies: p, view: v, snapshot: now, peer: peer,
		routes:      sync.OnceValue(v.index),
		nodeReports: sync.OnceValue(func() map[string]nodeReport { return p.addressReports(ctx) }),
	}
}

// Explain returns the verdicts for a connection.
func (p *Policies) Explain(ctx context.Context, q api.PolicyQuestion) ([]api.PolicyAnswer, error) {
	if _, ok := policy.Protocols[q.Protocol]; !ok {
		return nil, api.Invalid("protocol %.20q must be TCP, UDP, SCTP, ICMP or ICMPV6", q.Protocol)
	}
	now, err := p.currentSynced(ctx)
	if err != nil {
		return nil, err
	}
	for _, end := range []string{q.From, q.To} {
		if a, err := netip.ParseAddr(end); err == nil {
			q.IPv6 = a.Is6()
		}
	}
	e := p.newExplainer(ctx, now, "")
	from, err := e.locate(q.From, q.IPv6)
	if err != nil {
		return nil, err
	}
	traces, err := e.traces(q, from)
	if err != nil {
		return nil, err
	}
	all, err := e.answers(ctx, from, traces)
	for i := range all {
		all[i].Notes = realIPNotes(e.view, q)
	}
	return all, err
}

// answers evaluates traces, omitting those that differ from an earlier one only
// in their steps.
func (e *explainer) answers(ctx context.Context, from namedEnd, traces []trace) (all []api.PolicyAnswer, err error) {
	for _, tr := range traces[:min(len(traces), maxTraces)] {
		a, err := e.answer(ctx, from, tr)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(all, func(other api.PolicyAnswer) bool {
			return other.To == a.To && other.Port == a.Port && other.Allowed == a.Allowed &&
				other.Egress.Why == a.Egress.Why && other.Ingress.Why == a.Ingress.Why
		}) {
			all = append(all, a)
		}
	}
	return all, nil
}

// answer shows the first denial in each direction, or else the last verdict.
func (e *explainer) answer(ctx context.Context, from namedEnd, tr trace) (api.PolicyAnswer, error) {
	unchecked := api.PolicySide{Allowed: true, Why: "no backend gets the connection"}
	a := api.PolicyAnswer{
		From: from.name, To: tr.to, Port: tr.port, Protocol: tr.leg.Protocol,
		Via: tr.via, AskNode: tr.askNode, Egress: unchecked, Ingress: unchecked,
	}
	if e.hasExportScope() && e.answerByScope(&a, tr) {
		return a, nil
	}
	for _, c := range tr.checks {
		side := &a.Egress
		if c.Direction == policy.Ingress {
			side = &a.Ingress
		}
		if !side.Allowed {
			continue
		}
		verdict, err := e.evaluateSide(ctx, c)
		if err != nil {
			return a, err
		}
		s := verdict.Side
		if verdict.ByEgress {
			side = &a.Egress
		}
		if !side.Allowed {
			continue
		}

		// Only a rule denies the backend behind a node's port. Otherwise the verdict for that node stands.
		if c.Direction == policy.Egress && c.Entry != "" && (s.Allowed || s.Rule == "") {
			side.Audit = cmp.Or(side.Audit, s.Audit)
			continue
		}
		if s.Allowed && s.Audit == "" {
			s.Audit = side.Audit
		}
		*side = s
	}
	if a.Egress.Allowed && len(tr.oneOf) > 0 {
		s, err := e.evaluateAny(ctx, tr.oneOf)
		if err != nil {
			return a, err
		}
		if !s.Allowed {
			s.Why = "a client must also be allowed to reach a backend of the route's parent Service, but " + s.Why
			a.Egress = s
		}
	}
	if a.Ingress.Allowed && tr.rejected != "" {
		a.Ingress = api.PolicySide{Why: tr.rejected}
	}
	a.Allowed = a.Egress.Allowed && a.Ingress.Allowed
	return a, nil
}

// evaluateAny returns the first verdict that allows, or else the last.
func (e *explainer) evaluateAny(ctx context.Context, checks []check) (_ api.PolicySide, err error) {
	var verdict peerResponse
	for _, c := range checks {
		verdict, err = e.evaluateSide(ctx, c)
		if err != nil || verdict.Side.Allowed {
			break
		}
	}
	return verdict.Side, err
}

// evaluateSide evaluates a check, in its subject's cluster.
func (e *explainer) evaluateSide(ctx context.Context, c check) (a peerResponse, err error) {
	cluster := c.subject.Cluster
	if c.subject.Kind == policy.RemoteNode || c.subject.Kind == policy.Gateway {
		cluster = c.subject.node.Cluster
	}
	switch {
	case c.decided != nil:
		return peerResponse{Side: *c.decided}, nil
	case cluster == "" || cluster == e.cluster:
		a.Side, err = e.evaluate(c.sideQuestion)
		return a, err
	case e.peer != "" && cluster != e.peer: // A peer must not learn a third cluster's policies from this one.
		a.Side = api.PolicySide{Allowed: true, Why: "a third cluster decides this: ask cluster " + e.cluster}
		return a, nil
	}
	a, err = e.queryPeer(ctx, cluster, peerRequest{Side: &c.sideQuestion})
	if err != nil {
		return a, api.Unavailable("query cluster %s for the policies of %s: %w", cluster, c.subject.name, err)
	}
	return a, nil
}

// sideForPeer answers a peer, which does not know this cluster's node ports and
// Gateways. For a connection to a node it gets the first denial behind them.
func (e *explainer) sideForPeer(ctx context.Context, q sideQuestion) (peerResponse, error) {
	from, errFrom := e.locate(q.From, q.IPv6)
	to, errTo := e.locate(q.To, q.IPv6)
	if err := errors.Join(errFrom, errTo); err != nil {
		return peerResponse{}, err
	}
	firstLeg := !q.Proxied && q.Relay == "" && from.Kind != policy.Gateway
	if !firstLeg || q.Direction != policy.Ingress || to.Kind != policy.RemoteNode || to.node.Cluster != e.cluster {
		s, err := e.evaluate(q)
		return peerResponse{Side: s}, err
	}
	traces, err := e.toAddress(trace{leg: q, from: from, egressChecked: true}, to)
	if err != nil {
		return peerResponse{Side: api.PolicySide{Why: err.Error()}}, nil
	}
	all, err := e.answers(ctx, from, traces)
	if err != nil {
		return peerResponse{}, err
	}
	first := all[max(0, slices.IndexFunc(all, func(a api.PolicyAnswer) bool { return !a.Allowed }))]
	if !first.Egress.Allowed {
		first.Egress.Why = "the client's own egress rules apply behind this port: " + first.Egress.Why
		return peerResponse{Side: first.Egress, ByEgress: true}, nil
	}
	return peerResponse{Side: first.Ingress}, nil
}
