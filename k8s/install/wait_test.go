package install

import (
	"context"
	"errors"
	"testing"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/progress"
)

// The CLI's exit code 130 depends on the error.
func TestAnInterruptedWaitIsNoTimeout(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	interrupt()
	agents := kube.OfKind("apps/v1", "DaemonSet")
	agents.SetNamespace(DefaultNamespace)
	agents.SetName(AgentName)

	err := clusterOf(t, nil).rollouts.waitFor(ctx, agents, func(progress.Step) {})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want an interruption", err)
	}
}
