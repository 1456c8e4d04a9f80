package health

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	grpchealth "google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
)

// servePort starts a server of a kind, initially unhealthy.
func servePort(t *testing.T, kind string) (address string, setHealthy func(bool), stop func()) {
	if kind == "grpc" {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		health := grpchealth.NewServer()
		health.Shutdown()
		healthpb.RegisterHealthServer(server, health)
		go server.Serve(l)
		t.Cleanup(server.Stop)
		return l.Addr().String(), func(healthy bool) {
			health.Shutdown()
			if healthy {
				health.Resume()
			}
		}, server.Stop
	}
	var healthy atomic.Bool
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case kind == "grpc with status 200":
			w.Header().Set("Grpc-Status", "2")
		case kind == "metrics":
			http.NotFound(w, r)
		case !healthy.Load():
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	server.Start()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String(), healthy.Store, server.Close
}

func addPort(table *balance.Table, check lb.HealthCheck, app lb.AppProtocol, address string) *balance.Endpoint {
	r := route(check)
	backend := target(address)
	r.Route.App, r.Route.Port.Port, backend.Port.Port = app, "other", "other"
	table.Apply([]state.Update{r, {Target: backend}})
	return table.Ports()[1].Endpoints()[0]
}

func TestPortsFollowThePodsHealth(t *testing.T) {
	for _, test := range []struct {
		check lb.HealthKind
		other string
		app   lb.AppProtocol
	}{
		{lb.HealthHTTP, "grpc", lb.AppHTTP2},
		{lb.HealthHTTP, "grpc", lb.AppUnknown},
		{lb.HealthHTTP, "grpc", lb.AppTCP},
		{lb.HealthHTTP, "grpc with status 200", lb.AppHTTP2},
		{lb.HealthHTTP, "metrics", lb.AppHTTP},
		{lb.HealthGRPC, "http", lb.AppUnknown},
	} {
		t.Run(test.other+" "+string(test.app), func(t *testing.T) {
			check := lb.HealthCheck{Kind: test.check, Path: "/healthz"}
			address, setHealthy, _ := servePort(t, string(test.check))
			otherAddress, _, stop := servePort(t, test.other)
			_, table := watched(t, check, address)
			other := addPort(table, check, test.app, otherAddress)
			for range 2 {
				setHealthy(false)
				testenv.Eventually(t, "unhealthy with the pod", func() bool {
					return strings.HasPrefix(other.Health().Reason, "port http: ")
				})
				setHealthy(true)
				testenv.Eventually(t, "healthy with the pod", func() bool { return !other.Health().Unhealthy })
			}
			stop()
			testenv.Eventually(t, "unhealthy when closed", func() bool { return other.Health().Unhealthy })
		})
	}
}

func TestPortsThatServeTheCheckAreIndependent(t *testing.T) {
	check := lb.HealthCheck{Kind: lb.HealthHTTP, Path: "/healthz"}
	address, setHealthy, _ := servePort(t, "http")
	otherAddress, _, _ := servePort(t, "http")
	first, table := watched(t, check, address)
	other := addPort(table, check, lb.AppHTTP2, otherAddress)
	testenv.Eventually(t, "both unhealthy", func() bool { return first.Health().Unhealthy && other.Health().Unhealthy })
	setHealthy(true)
	testenv.Eventually(t, "one healthy", func() bool { return !first.Health().Unhealthy && other.Health().Unhealthy })
}
