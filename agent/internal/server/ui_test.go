package server

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"causeway/observe/api"
)

func TestUICredentialOnlyReads(t *testing.T) {
	handler := onlyUIRoutes(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	status := func(route string) int {
		method, path, _ := strings.Cut(route, " ")
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(method, path, nil))
		return w.Code
	}
	for _, route := range api.UIRoutes() {
		if got := status(route); got != http.StatusOK {
			t.Errorf("%s: status %d", route, got)
		}
	}
	for _, route := range []string{
		"POST " + api.PathPolicies, "DELETE " + api.PathPolicies, "POST " + api.PathDrain, "POST " + api.PathKeyring,
		"POST " + api.PathTroubleshoot, "POST " + api.PathHubbleCert, "GET " + api.PathTokens, "POST " + api.PathBackup,
		"GET " + api.PathPolicyCA, "POST " + api.PathGatewayObjects, "DELETE " + api.PathServices + "/shop/cart",
	} {
		if got := status(route); got != http.StatusForbidden {
			t.Errorf("%s: status %d, want 403", route, got)
		}
	}
}
