package installcmd

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"k8s.io/client-go/rest"

	"causeway/k8s/install"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

func TestPurgeWithoutOptionsDeletesKeys(t *testing.T) {
	var applied atomic.Value
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPatch && strings.Contains(r.URL.Path, "/daemonsets/"):
			body, _ := io.ReadAll(r.Body)
			applied.Store(string(body))
			w.WriteHeader(http.StatusForbidden) // The test needs no rollout.
		case strings.HasSuffix(r.URL.Path, "/nodes"), strings.HasSuffix(r.URL.Path, "/daemonsets"):
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, `{"apiVersion": "v1", "kind": "ThingList", "items": []}`)
		default:
			http.NotFound(w, r)
		}
	}))
	defer server.Close()
	c, err := install.Open(&rest.Config{Host: server.URL})
	if err != nil {
		t.Fatal(err)
	}

	for _, purge := range []bool{false, true} {
		applied.Store("")
		o := options.Options{Namespace: "mesh", Image: "example.com/causeway:v1"}
		err := cleanLeftovers(t.Context(), nil, c, o, true, purge, func(progress.Step) {})

		set := applied.Load().(string)
		if set == "" || strings.Contains(set, install.EnvPurge) != purge {
			t.Errorf("with purge %t, it applied %q: %v", purge, set, err)
		}
	}
}
