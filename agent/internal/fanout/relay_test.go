package fanout

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"causeway/clustermesh/peering"
	"causeway/observe/api"
)

func TestAPIIsRelayedOnlyWithinTheCluster(t *testing.T) {
	echo := func(cfg *Config, _ *peering.Config) {
		cfg.API = func() http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				w.WriteHeader(http.StatusConflict)
				io.WriteString(w, cfg.Self.Node+r.URL.String()+strings.Repeat(string(body), peering.MaxFlowItem))
			})
		}
	}
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	first := east.addNode("node1", echo)
	east.addNode("node2", echo)
	east.addNode("node3")
	west.addNode("other", echo)
	connect(east, west)
	mux := http.NewServeMux()
	first.Handle(mux)
	for node, want := range map[string]string{
		"node2": "node2/v1/x?a=b" + strings.Repeat("abc", peering.MaxFlowItem), "node3": "not relayed", "other": "no such node",
	} {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequest("POST", api.PathAtNode+"/"+node+"/v1/x?a=b", strings.NewReader("abc")))
		if !strings.Contains(w.Body.String(), want) || (w.Code == http.StatusConflict) != (node == "node2") {
			t.Errorf("%s: status %d, %.100s", node, w.Code, w.Body)
		}
	}
	call := []byte(`{"operation": "api", "call": {"method": "GET", "uri": "/v1/flows"}}`)
	if err := first.Answer(t.Context(), "west", call, func([]byte) error { return nil }); err != errNotRelayed {
		t.Errorf("a peer's request: %v", err)
	}
}
