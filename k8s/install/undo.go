package install

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
)

// needsNodeRestore reports whether agents have written CNI configurations to
// nodes. It also sets o's image to one that is known to run, because the
// configured one may not exist.
func (c *Cluster) needsNodeRestore(ctx context.Context, o *options.Options) (bool, error) {
	pods, err := kube.List[corev1.Pod](ctx, c.api, o.Namespace, metav1.ListOptions{
		LabelSelector: naming.SelectorText(naming.AgentComponent),
	})
	if err != nil {
		return false, fmt.Errorf("the agents' pods at %s: %w", c.api.Host, err)
	}
	for _, p := range pods {
		for _, s := range p.Status.InitContainerStatuses {
			if s.State.Terminated == nil || s.State.Terminated.ExitCode != 0 {
				continue
			}
			o.Image = p.Spec.InitContainers[0].Image
			return true, nil
		}
	}
	// Without pods, an earlier uninstall may have missed a node.
	return o.Mode == options.ModeChained || len(pods) == 0, nil
}

// undoSteps is the number of the undo DaemonSet's init containers.
const undoSteps = 2
