package remote

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"

	"causeway/identity"
)

func TestAskingEveryNodeListsEachPodOnce(t *testing.T) {
	for _, domain := range []string{"", ".eu-west-1.compute.internal"} {
		const nodes = 50
		var listed atomic.Int64
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			list := corev1.PodList{APIVersion: "v1", Kind: "PodList"}
			for i := range nodes {
				pod := corev1.Pod{Spec: corev1.PodSpec{NodeName: fmt.Sprint("node", i, domain)}}
				pod.Name = fmt.Sprint("agent", i)
				pod.Status.Conditions = []corev1.PodCondition{{
					Type: corev1.PodReady, Status: corev1.ConditionTrue,
				}}
				if only := r.URL.Query().Get("fieldSelector"); only == "" ||
					only == "spec.nodeName="+pod.Spec.NodeName {
					list.Items = append(list.Items, pod)
				}
			}
			listed.Add(int64(len(list.Items)))
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(list)
		}))
		defer server.Close()
		cfg := &rest.Config{Host: server.URL}
		for i := range nodes {
			agent, err := FindAgent(t.Context(), cfg, Place{
				Cluster: "east", Node: identity.NodeLabel(fmt.Sprint("node", i, domain)),
			})
			if err != nil || !strings.HasSuffix(fmt.Sprint(agent), fmt.Sprint("/agent", i)) {
				t.Fatalf("node%d%s: found %v, %v", i, domain, agent, err)
			}
		}
		if got := listed.Load(); got > 2*nodes {
			t.Errorf("%d pods were listed for %d nodes", got, nodes)
		}
		if _, err := FindAgent(t.Context(), cfg, Place{Cluster: "east", Node: "other"}); err == nil ||
			!strings.Contains(err.Error(), "agents run on node0") {
			t.Errorf("an unknown node: %v", err)
		}
	}
}
