package health

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
)

// Each connection takes 1.8 s: an RTT of 800 ms, and one lost SYN.
func TestDistantBackendPassesTheDefaultCheck(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		check := route(lb.HealthCheck{Kind: lb.HealthTCP})
		check.Route.Options.Health.Interval = 2 * time.Second
		check.Route.Options.Health.Timeout = time.Second
		near := target("10.1.0.1:80")
		far := target("10.2.0.1:80")
		far.Cluster = "west"
		table := balance.NewTable()
		rows := []state.Update{{Reset: true}, check, {Target: near}, {Target: far}, {Synced: true}}
		table.Apply([]state.Update{{Cluster: &state.Cluster{Name: "west", RTT: 800 * time.Millisecond}}})
		table.Apply(rows) // A restarted agent knows no RTT yet.
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		Run(ctx, table, func(ctx context.Context, _ *balance.Endpoint) (net.Conn, error) {
			select {
			case <-time.After(1800 * time.Millisecond):
				conn, _ := net.Pipe()
				return conn, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}, slog.New(slog.DiscardHandler))
		port := table.Ports()[0]
		for _, e := range port.Endpoints() {
			if cluster := e.Target().Cluster; e.Health().Unhealthy != (cluster == "east") {
				t.Errorf("the backend in %s has %+v", cluster, e.Health())
			}
		}
		if got := port.MaxRTT(); got != 800*time.Millisecond {
			t.Errorf("the port's highest RTT is %s", got)
		}
	})
}
