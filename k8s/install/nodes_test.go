package install

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"

	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

// An existing etcd skips the placement checks, which would reject the upgrade
// of a cluster that has lost a node or its StorageClass.
func TestStoreThatHasItsPlaces(t *testing.T) {
	o := sample.Minimal()
	kept := storedOf(t, o)
	for _, installed := range []bool{false, true} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			answer := map[string]any{
				"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound",
				"code": http.StatusNotFound,
			}
			switch {
			case strings.HasSuffix(r.URL.Path, "/nodes"):
				answer = map[string]any{
					"kind": "NodeList", "apiVersion": "v1",
					"items": []corev1.Node{{Name: "a"}, {Name: "b"}},
				}
			case strings.HasSuffix(r.URL.Path, "/pods"):
				answer = map[string]any{"kind": "PodList", "apiVersion": "v1", "items": []any{}}
			case strings.HasSuffix(r.URL.Path, "/storageclasses"):
				answer = map[string]any{"kind": "StorageClassList", "apiVersion": "storage.k8s.io/v1", "items": []any{}}
			case installed && strings.HasSuffix(r.URL.Path, "/"+OptionsName):
				answer = map[string]any{
					"kind": "ConfigMap", "apiVersion": "v1", "data": map[string]string{options.StoredKey: kept},
				}
			}
			w.Header().Set("Content-Type", "application/json")
			if answer["kind"] == "Status" {
				w.WriteHeader(http.StatusNotFound)
			}
			_ = json.NewEncoder(w).Encode(answer)
		}))
		defer server.Close()
		c, err := Open(&rest.Config{Host: server.URL})
		if err != nil {
			t.Fatal(err)
		}
		err = c.preflight.CheckStore(t.Context(), o)
		if (installed && err != nil) || (!installed && (err == nil || !strings.Contains(err.Error(), "--etcd-members 1") ||
			!strings.Contains(err.Error(), "--etcd-storage-class"))) {
			t.Errorf("installed %v: %v", installed, err)
		}
	}
}
