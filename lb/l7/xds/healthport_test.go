package xds

import (
	"strings"
	"testing"

	endpoint "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	"github.com/envoyproxy/go-control-plane/pkg/resource/v3"

	"causeway/lb"
)

func TestEnvoyChecksThePortThatServesTheCheck(t *testing.T) {
	for kind, want := range map[lb.HealthKind][2]uint32{
		lb.HealthHTTP: {0, 8080}, lb.HealthGRPC: {9000, 0}, lb.HealthTCP: {},
	} {
		rows := rowsOf(lb.L7Options{Health: lb.HealthCheck{Kind: kind}}, "east")
		route := rows.Routes[0]
		target := rows.Targets[0]
		rows.Routes[0].Port.Port, rows.Targets[0].Port.Port = "http", "http"
		route.App, route.Port.Port, target.Port.Port, target.Number = lb.AppHTTP2, "api", "api", 9000
		rows.Routes = append(rows.Routes, route)
		rows.Targets = append(rows.Targets, target)
		for i, r := range rows.Routes {
			assignment := Resources(rows)[resource.EndpointType][r.Port.String()].(*endpoint.ClusterLoadAssignment)
			got := assignment.Endpoints[0].LbEndpoints[0].GetEndpoint().GetHealthCheckConfig().GetPortValue()
			if got != want[i] {
				t.Errorf("%s check of %s goes to port %d, want %d", kind, r.Port, got, want[i])
			}
		}
	}
}

func TestClientsRetryUnavailableOnlyIfAsked(t *testing.T) {
	for _, asked := range []bool{false, true} {
		route := routeOf(&lb.Route{Port: shopPort, Options: lb.L7Options{Retries: 2, RetryUnavailable: asked}})
		on := route.VirtualHosts[0].Routes[0].GetRoute().RetryPolicy.RetryOn
		if strings.Contains(on, "unavailable") != asked {
			t.Errorf("asked %v: retry_on is %q", asked, on)
		}
	}
}

func TestEnvoyCanConnectWithoutQueue(t *testing.T) {
	if got := breakers(lb.L7Options{MaxPending: 0}).Thresholds[0].MaxPendingRequests.Value; got != 1 {
		t.Errorf("max_pending_requests is %d, want 1", got)
	}
}
