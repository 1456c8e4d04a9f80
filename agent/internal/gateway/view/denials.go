package view

import (
	"cmp"
	"context"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"causeway/lb/routing"
	"causeway/lb/routing/match"
	"causeway/observe/api"
	"causeway/policy"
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
	// byEgress is set if why is about the gateway's own policies.
	byEgress bool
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
		} else if len(answers) > 0 && !answers[0].Egress.Allowed {
			denied++
			d.why = answers[0].Egress.Why
			d.byEgress = true
		} else if len(answers) > 0 && !answers[0].Ingress.Allowed {
			denied++
			d.why = answers[0].Ingress.Why
			d.byEgress = false
		}
	}
	d.all = denied > 0 && denied == len(sample)
	return d
}

// clientDenial returns why the gateway's own policies deny a request from source, or "".
// Without a source, it is about an external client that no CIDR contains.
func (v View) clientDenial(ctx context.Context, e match.Explanation, source netip.Addr, r sentRequest) string {
	if v.ExplainClient == nil || e.Listener == nil {
		return ""
	}

	said := &policy.Said{Request: r}
	if e.Listener.Protocol != routing.HTTP && e.Listener.Protocol != routing.HTTPS {
		said = &policy.Said{ServerName: r.url.Hostname()}
	}
	if side := v.ExplainClient(ctx, source, e.From.Address, e.Listener.Port, said); !side.Allowed {
		return side.Why
	}
	return ""
}

// sentRequest is a question's request as a [policy.Request].
type sentRequest struct {
	method string
	url    *url.URL
	header http.Header
}

func (r sentRequest) Method() []byte {
	return []byte(cmp.Or(strings.ToUpper(r.method), http.MethodGet))
}
func (r sentRequest) Host() []byte { return []byte(cmp.Or(r.header.Get("Host"), r.url.Host)) }
func (r sentRequest) Path() []byte { return []byte(r.url.RequestURI()) }

func (r sentRequest) Field(name string) []byte {
	values := r.header.Values(name)
	if values == nil {
		return nil
	}
	return []byte(strings.Join(values, ", "))
}
