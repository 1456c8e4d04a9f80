package policies

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"

	"causeway/agent/api"
	"causeway/internal/routing/match"
	"causeway/policy"
)

// explainer answers one question from one snapshot. It follows the connection
// through frontends, gateways and routes (ways.go), and then has each check on
// the way judged by the cluster of its subject (judge.go).
type explainer struct {
	*Policies
	view
	now *inForce
	// peer is the cluster that asks, or empty for a user.
	peer string
	// These are computed on first use.
	routes      func() *match.Index
	nodeReports func() map[string]report
}

func (p *Policies) newExplainer(ctx context.Context, now *inForce, peer string) *explainer {
	v := p.cfg.view()
	return &explainer{
		Policies: p, view: v, now: now, peer: peer,
		routes:      sync.OnceValue(v.index),
		nodeReports: sync.OnceValue(func() map[string]report { return p.addressReports(ctx) }),
	}
}

func (p *Policies) explain(ctx context.Context, q api.PolicyQuestion) ([]api.PolicyAnswer, error) {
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
	ways, err := e.ways(q, from)
	if err != nil {
		return nil, err
	}
	return e.answers(ctx, from, ways)
}

// answers omits a way that differs from an earlier one only in its steps.
func (e *explainer) answers(ctx context.Context, from place, ways []way) (all []api.PolicyAnswer, err error) {
	for _, w := range ways[:min(len(ways), mostWays)] {
		a, err := e.answer(ctx, from, w)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(all, func(had api.PolicyAnswer) bool {
			return had.To == a.To && had.Port == a.Port && had.Allowed == a.Allowed &&
				had.Egress.Why == a.Egress.Why && had.Ingress.Why == a.Ingress.Why
		}) {
			all = append(all, a)
		}
	}
	return all, nil
}

// answer shows the first denial in each direction, or else the last verdict.
func (e *explainer) answer(ctx context.Context, from place, w way) (api.PolicyAnswer, error) {
	unchecked := api.PolicySide{Allowed: true, Why: "no backend gets the connection"}
	a := api.PolicyAnswer{
		From: from.name, To: w.to, Port: w.port, Protocol: w.leg.Protocol,
		Via: w.via, AskNode: w.askNode, Egress: unchecked, Ingress: unchecked,
	}
	for _, c := range w.checks {
		shown := &a.Egress
		if c.Direction == policy.Ingress {
			shown = &a.Ingress
		}
		if !shown.Allowed {
			continue
		}
		s, err := e.side(ctx, c)
		if err != nil {
			return a, err
		}
		if s.Allowed && s.Audit == "" {
			s.Audit = shown.Audit
		}
		*shown = s
	}
	if a.Egress.Allowed && len(w.oneOf) > 0 {
		s, err := e.anySide(ctx, w.oneOf)
		if err != nil {
			return a, err
		}
		if !s.Allowed {
			s.Why = "a client must also be allowed to reach a backend of the route's parent Service, but " + s.Why
			a.Egress = s
		}
	}
	if a.Ingress.Allowed && w.rejected != "" {
		a.Ingress = api.PolicySide{Why: w.rejected}
	}
	a.Allowed = a.Egress.Allowed && a.Ingress.Allowed
	return a, nil
}

// anySide returns the first verdict that allows, or else the last.
func (e *explainer) anySide(ctx context.Context, checks []check) (s api.PolicySide, err error) {
	for _, c := range checks {
		if s, err = e.side(ctx, c); err != nil || s.Allowed {
			break
		}
	}
	return s, err
}

// side has a check judged by the cluster that its subject is in.
func (e *explainer) side(ctx context.Context, c check) (api.PolicySide, error) {
	cluster := c.subject.Cluster
	if c.subject.Kind == policy.RemoteNode {
		cluster = c.subject.node.Cluster
	}
	switch {
	case cluster == "" || cluster == e.cluster:
		return e.judge(c.sideQuestion)
	case e.peer != "" && cluster != e.peer: // A peer must not learn a third cluster's policies from this one.
		return api.PolicySide{Allowed: true, Why: "a third cluster decides this: ask cluster " + e.cluster}, nil
	}
	a, err := e.ask(ctx, cluster, question{Side: &c.sideQuestion})
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		return api.PolicySide{Allowed: true, Why: err.Error()}, nil
	case err != nil:
		return a.Side, api.Unavailable("query cluster %s for the policies of %s: %w", cluster, c.subject.name, err)
	}
	return a.Side, nil
}

// sideForPeer answers a peer, which does not know this cluster's node ports and
// Gateways. For a connection to a node it gets the first denial behind them.
func (e *explainer) sideForPeer(ctx context.Context, q sideQuestion) (api.PolicySide, error) {
	from, errFrom := e.locate(q.From, q.IPv6)
	to, errTo := e.locate(q.To, q.IPv6)
	if err := errors.Join(errFrom, errTo); err != nil {
		return api.PolicySide{}, err
	}
	firstLeg := !q.Proxied && q.Relay == "" && from.Kind != policy.Gateway
	if !firstLeg || q.Direction != policy.Ingress || to.Kind != policy.RemoteNode || to.node.Cluster != e.cluster {
		return e.judge(q)
	}
	ways, err := e.toAddress(way{leg: q, from: from, sent: true}, to)
	if err != nil {
		return api.PolicySide{Why: err.Error()}, nil
	}
	all, err := e.answers(ctx, from, ways)
	if err != nil {
		return api.PolicySide{}, err
	}
	return all[max(0, slices.IndexFunc(all, func(a api.PolicyAnswer) bool { return !a.Allowed }))].Ingress, nil
}
