package connload

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
	"time"
)

func serve(t *testing.T, handler http.HandlerFunc) (*httptest.Server, netip.AddrPort) {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server, netip.MustParseAddrPort(server.Listener.Addr().String())
}

func TestFailedConnectsAndRequestsAreCountedApart(t *testing.T) {
	good, goodAddress := serve(t, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set(ServerHeader, "good") })
	_, dying := serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	_, stranger := serve(t, http.NotFound)

	served := Try(goodAddress)
	if served.Server != "good" || served.Error != "" {
		t.Errorf("a healthy server gave %+v", served)
	}
	good.Close()

	var s Summary
	for _, a := range []Attempt{served, Try(dying), Try(stranger), Try(goodAddress)} {
		s.Add(a)
	}
	if s.Attempts != 4 || s.FailedConnects != 1 || s.FailedRequests != 2 || s.Errors["404 Not Found"] != 1 {
		t.Errorf("want 1 failed connect() and 2 failed requests, but %v", s)
	}
}

func TestHangingRequestsDoNotDelayLaterOnes(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	// No request gets a response until three have arrived.
	arrived := make(chan struct{}, 2)
	_, address := serve(t, func(http.ResponseWriter, *http.Request) {
		select {
		case arrived <- struct{}{}:
			<-ctx.Done()
		default:
			cancel()
		}
	})

	var attempts []Attempt
	Run(ctx, address, time.Millisecond, func(a Attempt) { attempts = append(attempts, a) })
	for _, a := range attempts {
		if a.Status != http.StatusOK {
			t.Errorf("an attempt waited in vain for the next ones: %+v", a)
		}
	}
}
