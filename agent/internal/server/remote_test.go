package server

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestRemoteAccess(t *testing.T) {
	for _, tc := range []struct {
		reader, operator bool
		requests         []string
	}{
		{true, true, []string{
			"GET /v1/status", "GET /v1/services?watch=true", "GET /v1/services/summary", "GET /v1/flows",
			"GET /v1/policies", "GET /v1/l7",
			"GET /v1/gateways", "GET /v1/global-dns", "POST /v1/gateways/explain {}",
			"POST /v1/services/shop/cart/try", "POST /v1/troubleshoot {}", "POST /v1/policies/explain {}",
			`POST /v1/keyring {"action":"list"}`,
		}},
		{false, true, []string{
			"GET /v1/l7/tap", "GET /v1/l7/updates", "GET /v1/bundle", "HEAD /v1/bundle", "GET /v1/tokens",
			"GET /v1/added-later",
			"GET /v1/status/../bundle", "DELETE /v1/services/shop/try", "DELETE /v1/services/shop/cart%2Ftry",
			"DELETE /v1/policies/try",
			"POST /v1/services", "POST /v1/policies", "POST /v1/gateways/objects", "DELETE /v1/gateways/objects",
			"POST /v1/drain", "POST /v1/store/backup",
			`POST /v1/keyring {"action":"remove"}`, `POST /v1/keyring {"action":"list"}{}`,
			`DELETE /v1/keyring {"action":"list"}`,
		}},
		{false, false, []string{
			"POST /v1/endpoints", "DELETE /v1/endpoints/shop/cart",
			"POST /v1/observe {}", "GET /v1/observe/graph", "GET /v1/observe/nodes?scope=mesh",
			"GET /v1/%6fbserve/nodes", "GET /v1/status/../observe/graph",
		}},
	} {
		for _, request := range tc.requests {
			for operator, want := range map[bool]bool{false: tc.reader, true: tc.operator} {
				parts := append(strings.Fields(request), "")
				passed := false
				authorize(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					passed = true
					if body, _ := io.ReadAll(r.Body); string(body) != parts[2] {
						t.Errorf("%s: the body became %q", request, body)
					}
				}), operator).ServeHTTP(httptest.NewRecorder(),
					httptest.NewRequest(parts[0], parts[1], strings.NewReader(parts[2])))
				if passed != want {
					t.Errorf("%s, operator %v: allowed %v, want %v", request, operator, passed, want)
				}
			}
		}
	}
}
