package health

import (
	"log/slog"
	"net/http"
	"sync/atomic"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
)

func TestGatewayHealthCheckFollowsTheProxy(t *testing.T) {
	var serving atomic.Bool
	tables := tabletest.New(t)
	g := NewGateways(tables, serving.Load, slog.New(slog.DiscardHandler))
	ports := &checkPorts{at: map[uint16]string{}, changed: make(chan struct{}, 1)}
	g.checks.listen = ports.listen
	tabletest.Run(t, g.Run)
	row := func(name string, protocol l4.Protocol, port uint16) *routing.Gateway {
		return &routing.Gateway{
			ID:          routing.ID{Kind: routing.KindIngress, Namespace: "shop", Name: name},
			Ports:       []routing.Port{{Protocol: protocol, Number: 80}},
			HealthCheck: routing.HealthCheck{Service: lb.Name{Namespace: "shop", Name: name}, Port: port},
		}
	}
	expect := func(what string, port uint16, want int) {
		t.Helper()
		if got, _, _ := getHealth(t, ports.await(t, port, true)); got != want {
			t.Errorf("%s: status %d, want %d", what, got, want)
		}
	}
	tabletest.Put(t, tables, tables.Gateways, row("web", l4.TCP, 30300), row("dns", l4.UDP, 30301))
	expect("TCP without a proxy", 30300, http.StatusServiceUnavailable)
	expect("UDP, which needs none", 30301, http.StatusOK)
	serving.Store(true)
	expect("TCP with a proxy", 30300, http.StatusOK)
	tabletest.Put(t, tables, tables.Gateways, row("web", l4.TCP, 0))
	ports.await(t, 30300, false)
}
