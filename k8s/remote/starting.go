package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"causeway/k8s/install"
)

// explainTimeout limits the query of an agent that is not ready. It may not respond.
const explainTimeout = 5 * time.Second

// whyNoPods returns the error for a cluster without agent pods.
func whyNoPods(ctx context.Context, cfg *rest.Config, at Place) error {
	namespace := cmp.Or(at.Namespace, install.DefaultNamespace)
	installed, why := install.ExplainAgents(ctx, cfg, namespace)
	if !installed {
		return fmt.Errorf("%w in %s: run clustermesh install, or check the context", ErrNotInstalled, at.Cluster)
	}
	advice := fmt.Sprintf("check kubectl -n %s describe daemonset %s", namespace, install.AgentName)
	return fmt.Errorf("the DaemonSet %s/%s in %s has no pods: %s",
		namespace, install.AgentName, at.Cluster, cmp.Or(why, advice))
}

// whyNotReady returns the reason why no agent is ready as the end of a message, or "".
func (a *agent) whyNotReady(ctx context.Context, pods []corev1.Pod) string {
	if why := a.askStarting(ctx, pods); why != "" {
		return why
	}
	if _, why := install.ExplainAgents(ctx, a.rest, pods[0].Namespace); why != "" {
		return "; " + why
	}
	return ""
}

// askStarting is whyNotReady for an agent that runs, and so can be asked.
func (a *agent) askStarting(ctx context.Context, pods []corev1.Pod) string {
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
