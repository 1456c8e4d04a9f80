package workloads

import (
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

func TestTCPEndpointServesOnlyPodsThatNameIt(t *testing.T) {
	const asks, proxy = "127.0.0.3", "127.0.0.4"
	n := newNode(t, "east", time.Hour)
	n.stop()

	for name, ip := range map[string]string{"asks": asks, "proxy": proxy} {
		tabletest.Put(t, n.tables, n.tables.Endpoints, identity.Endpoint{
			Namespace: "shop", Name: name, UID: name, Sandbox: name, Address: netip.MustParseAddr(ip),
		})
	}
	var apiServerDown atomic.Bool
	n.cfg.NamesEndpoint = func(_, name, _ string, port uint16) (names, known bool) {
		known = !apiServerDown.Load()
		return known && name == "asks" && port == n.cfg.Listen[0].Port(), known
	}
	n.start()

	n.mustFetch(asks)
	n.mustFetch("127.0.0.2") // It is no Kubernetes pod.

	_, keyErr := n.fetch(proxy)
	_, tokenErr := n.client(proxy).FetchJWTSVID(t.Context(), jwtsvid.Params{Audience: "db"})
	for what, err := range map[string]error{"a key": keyErr, "a token": tokenErr} {
		if status.Code(err) != codes.PermissionDenied || !strings.Contains(err.Error(), "set SPIFFE_ENDPOINT_SOCKET") {
			t.Errorf("a pod that does not name the endpoint asks for %s: %v", what, err)
		}
	}

	// An agent that restarts without the API server serves the same pods.
	n.stop()
	apiServerDown.Store(true)
	n.start()

	n.mustFetch(asks)
	if _, err := n.fetch(proxy); status.Code(err) != codes.Unavailable {
		t.Errorf("a pod whose spec is unknown: %v", err)
	}
}
