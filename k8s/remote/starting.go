package remote

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s/install"
)

// explainTimeout limits the query of an agent that is not ready. It may not respond.
const explainTimeout = 5 * time.Second

// whyNotReady asks an agent that runs, but is not ready, for the reason. It returns
// that as the end of a message, or "".
func (a *agent) whyNotReady(ctx context.Context, pods []corev1.Pod) string {
	at := slices.IndexFunc(pods, func(p corev1.Pod) bool {
		// The containers of a node that is down still count as ready.
		return slices.ContainsFunc(p.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool {
			return s.Name == install.AgentContainer && s.State.Running != nil && !s.Ready
		})
	})
	if at < 0 {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	var stderr strings.Builder
	pod := types.NamespacedName{Namespace: pods[at].Namespace, Name: pods[at].Name}
	if err := a.exec(ctx, pod, []string{"node", "list"}, nil, io.Discard, &stderr); !errors.As(err, new(*ExitError)) {
		return ""
	}
	return "; on " + pods[at].Spec.NodeName + ", " + strings.TrimPrefix(strings.TrimSpace(stderr.String()), "error: ")
}
