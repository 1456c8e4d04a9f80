package preflight

import (
	"context"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
)

// CheckNoUninstall rejects a change during an uninstall, whose pods would undo it.
func (pf Checker) CheckNoUninstall(ctx context.Context, namespace string) error {
	all, err := kube.List[appsv1.DaemonSet](ctx, pf.api, namespace, metav1.ListOptions{})
	if err != nil && !kube.Unreadable(err) {
		return fmt.Errorf("the API server %s: list DaemonSets: %w", pf.api.Host, err)
	}
	if slices.ContainsFunc(all, func(d appsv1.DaemonSet) bool { return d.Name == naming.Undo }) {
		return fmt.Errorf("an uninstall has not finished (DaemonSet %s/%s): run clustermesh uninstall again first",
			namespace, naming.Undo)
	}
	return nil
}
