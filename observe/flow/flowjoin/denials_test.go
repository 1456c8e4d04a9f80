package flowjoin

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/outcome"
	"causeway/observe/flow"
)

// wrap overwrites both buffers with successes.
func (m *mesh) wrap() {
	for range 3000 {
		m.answered(9)
	}
}

var (
	onlyDropped = []flow.Verdict{flow.Dropped}
	ofShop      = []string{"default/shop"}
	fromClient  = flow.EndFilter{IPs: []string{"10.1.0.1"}}
)

func TestDeniedConnectionOutlivesTheBuffer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMesh()
		m.add(flow.Egress, 1, flow.Opened)
		m.add(flow.Ingress, 1, denied)
		time.Sleep(3 * time.Second)
		m.add(flow.Egress, 1, overdue)
		m.wrap()

		for _, f := range []flow.Filter{
			{Verdicts: onlyDropped}, {Verdicts: onlyDropped, Services: ofShop}, {Verdicts: onlyDropped, Source: fromClient},
			{Failures: []outcome.Failure{outcome.FailureDenied}, Services: ofShop}, {Policies: []string{"deny"}},
		} {
			m.want(t, Query{Include: []flow.Filter{f}}, "1:dropped")
		}
	})
}

// denyRequest records a POST that the backend's policy denies. Without a proxy, the
// client's node has no record of it.
func (m *mesh) denyRequest(proxied bool) {
	client := &flow.Who{Cluster: "east", Node: "e1", Namespace: "default", Workload: "client"}
	received := &flow.Record{
		Time: time.Now(), Kind: flow.KindRequest, Verdict: flow.Dropped, Direction: flow.Ingress, Protocol: "TCP",
		Source: flow.End{IP: netip.MustParseAddr("172.29.1.11"), Who: client},
		Destination: flow.End{
			IP: netip.MustParseAddr("10.2.0.1"), Port: 80,
			Who: &flow.Who{Cluster: "west", Namespace: "default", Services: []string{"shop", "shop-canary"}},
		},
		Request: &flow.Request{Method: "POST", Status: 403, Local: "denied by policy"}, Policies: []flow.Policy{{Name: "get"}},
	}
	sent := *received
	m.west.Add(received)
	time.Sleep(time.Millisecond)
	if !proxied {
		return
	}

	sent.Time = time.Now()
	sent.Verdict = flow.Forwarded
	sent.Direction = flow.Egress
	sent.Source = flow.End{IP: netip.MustParseAddr("10.1.0.1"), Port: 40000, Who: client}
	sent.Destination.Who = &flow.Who{Cluster: "west", Namespace: "default"}
	sent.Service = &flow.Service{Name: lb.Name{Namespace: "default", Name: "shop"}}
	sent.Request = &flow.Request{Method: "POST", Status: 403, Local: outcome.DeniedAtBackend}
	sent.Policies = nil
	m.east.Add(&sent)
}

func TestDeniedRequestIsFoundByItsServiceAndClient(t *testing.T) {
	const whole = "10.1.0.1 [default/shop] dropped get"
	canary := flow.Filter{Verdicts: onlyDropped, Services: []string{"default/shop-canary"}}
	for name, c := range map[string]struct {
		proxied bool
		filter  flow.Filter
		want    string
	}{
		"all":                    {true, flow.Filter{Kinds: []flow.Kind{flow.KindRequest}}, whole},
		"Service and verdict":    {true, flow.Filter{Services: ofShop, Verdicts: onlyDropped}, whole},
		"Service and failure":    {true, flow.Filter{Services: ofShop, Failures: []outcome.Failure{outcome.AnyFailure}}, whole},
		"client and verdict":     {true, flow.Filter{Source: fromClient, Verdicts: onlyDropped}, whole},
		"client and policy":      {true, flow.Filter{Source: fromClient, Policies: []string{"get"}}, whole},
		"client's node":          {true, flow.Filter{Nodes: []string{"east/e1"}, Kinds: []flow.Kind{flow.KindRequest}}, whole},
		"forwarded":              {true, flow.Filter{Verdicts: []flow.Verdict{flow.Forwarded}, Kinds: []flow.Kind{flow.KindRequest}}, ""},
		"another Service":        {true, canary, ""},
		"at L4":                  {false, canary, "172.29.1.11 [default/shop default/shop-canary] dropped get"},
		"at L4, another Service": {false, flow.Filter{Verdicts: onlyDropped, Services: []string{"default/db"}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				m := newMesh()
				m.denyRequest(c.proxied)
				m.denyRequest(c.proxied)
				m.wrap()

				var got []string
				err := Observe(t.Context(), m, Query{Include: []flow.Filter{c.filter}}, func(item Item) error {
					if r := item.Record; r != nil {
						var services []lb.Name
						for _, s := range item.Services() {
							services = append(services, s.Name)
						}
						got = append(got, fmt.Sprint(r.Source.IP, services, " ", r.Verdict, " ", r.Policies[0].Name))
					}
					return nil
				})
				if err != nil || strings.Join(got, "") != c.want+c.want {
					t.Errorf("got %q, %v, want twice %q", got, err, c.want)
				}
			})
		})
	}
}
