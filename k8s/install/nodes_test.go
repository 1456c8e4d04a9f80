package install

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"

	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func testClusterNode(name, zone string, taints ...corev1.Taint) corev1.Node {
	return corev1.Node{
		Name: name, Labels: map[string]string{corev1.LabelOSStable: "linux", corev1.LabelHostname: name, corev1.LabelTopologyZone: zone},
		Spec: corev1.NodeSpec{Taints: taints},
	}
}

func TestChooseNodes(t *testing.T) {
	taint := func(key string, effect corev1.TaintEffect) corev1.Taint {
		return corev1.Taint{Key: key, Effect: effect}
	}
	cordoned := testClusterNode("a0", "a")
	cordoned.Spec.Unschedulable = true
	nodes := []corev1.Node{
		testClusterNode("b1", "b"), testClusterNode("a2", "a"), cordoned, testClusterNode("a1", "a"),
		testClusterNode("b0", "b", taint("gpu", corev1.TaintEffectNoSchedule)),
		// All nodes of a new cluster start as not ready.
		testClusterNode("c1", "c", taint(corev1.TaintNodeNotReady, corev1.TaintEffectNoSchedule),
			taint(corev1.TaintNodeNotReady, corev1.TaintEffectNoExecute)),
	}
	for n, want := range map[int][]string{1: {"a1"}, 3: {"a1", "b1", "c1"}, 5: {"a1", "b1", "c1", "a2"}} {
		if got := chooseNodes(nodes, n); !slices.Equal(got, want) {
			t.Errorf("%d of the nodes are %v, want %v", n, got, want)
		}
	}
}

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
					"items": []corev1.Node{testClusterNode("a", ""), testClusterNode("b", "")},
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
		err = c.preflight.checkStore(t.Context(), o)
		if (installed && err != nil) || (!installed && (err == nil || !strings.Contains(err.Error(), "--etcd-members 1") ||
			!strings.Contains(err.Error(), "--etcd-storage-class"))) {
			t.Errorf("installed %v: %v", installed, err)
		}
	}
}
