package rollout

import (
	"context"
	"errors"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/progress"
)

// The CLI's exit code 130 depends on the error.
func TestAnInterruptedWaitIsNoTimeout(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	interrupt()
	agents := kube.OfKind("apps/v1", "DaemonSet")
	agents.SetNamespace(naming.DefaultNamespace)
	agents.SetName(naming.Agent)

	err := NewWaiter(kubetest.Client(t, nil)).WaitFor(ctx, agents, func(progress.Step) {})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want an interruption", err)
	}
}

func TestControllerProgress(t *testing.T) {
	for _, c := range []struct {
		replicas, updated, ready int64
		done                     bool
	}{{2, 2, 2, true}, {2, 2, 1, false}, {3, 2, 2, false}, {3, 1, 3, false}} {
		_, done, err := rolloutProgress(&unstructured.Unstructured{Object: map[string]any{
			"kind": "Deployment", "spec": map[string]any{"replicas": int64(2)},
			"status": map[string]any{"replicas": c.replicas, "updatedReplicas": c.updated, "readyReplicas": c.ready},
		}})
		if done != c.done || err != nil {
			t.Errorf("%+v: %t, %v", c, done, err)
		}
	}
}
