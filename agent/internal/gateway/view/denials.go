package view

import (
	"context"
	"net/netip"
	"time"

	"causeway/agent/api"
)

const (
	// sampledEndpoints bounds the policy checks for a backend in each cluster.
	sampledEndpoints = 8
	// policyTimeout bounds all checks of a question, since a peer may be down.
	policyTimeout = 3 * time.Second
)

// denial is what network policies do to a gateway's connections to a backend.
type denial struct {
	// why is set if they deny an endpoint, and all if they deny each sampled one.
	why string
	all bool
	// unknown is set if an endpoint's cluster did not respond.
	unknown bool
}

func (v View) denialOf(ctx context.Context, b api.GatewayBackend) (d denial) {
	if v.ExplainPolicy == nil {
		return d
	}
	var sample []netip.AddrPort
	for _, c := range b.Clusters {
		n := min(len(c.Ready), sampledEndpoints)
		for i := range n {
			sample = append(sample, c.Ready[i*len(c.Ready)/n])
		}
	}
	denied := 0
	for _, to := range sample {
		answers, err := v.ExplainPolicy(ctx, api.PolicyQuestion{
			From: "ingress", To: to.Addr().String(), Port: to.Port(), Protocol: "TCP",
		})
		if err != nil {
			d.unknown = true
		} else if len(answers) > 0 && !answers[0].Ingress.Allowed {
			denied++
			d.why = answers[0].Ingress.Why
		}
	}
	d.all = denied > 0 && denied == len(sample)
	return d
}
