// Package csidriver protects the CSIDriver of the SVID volume, which other software may own
// and running pods may need.
package csidriver

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
)

// Kind is the kind of the object.
const Kind = "CSIDriver"

// Owner reports whether a CSIDriver is ours, or that of other software such
// as SPIRE. Causeway neither changes nor deletes the latter.
func Owner(ctx context.Context, api *kube.Client, name string) (ours, foreign bool, err error) {
	driver := kube.OfKind("storage.k8s.io/v1", Kind)
	driver.SetName(name)
	has, err := api.Resource(driver).Get(ctx, name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return false, false, nil
	} else if err != nil {
		return false, false, api.Explain(driver, err)
	}
	ours = has.GetLabels()[naming.LabelPartOf] == "causeway"
	return ours, !ours, nil
}

// CheckChange rejects taking over another driver, and removing ours while
// pods use it: the kubelet cannot finish deleting a pod without its driver.
func CheckChange(ctx context.Context, api *kube.Client, has, wanted string) error {
	if wanted != "" {
		if _, foreign, err := Owner(ctx, api, wanted); err != nil {
			return err
		} else if foreign {
			return fmt.Errorf("the CSIDriver %s belongs to other software: %s to run beside it, or %s",
				wanted, helmvalues.Pass(helmvalues.Setting("csi-driver", "csi.causeway.io")),
				helmvalues.Setting("csi-driver", "none"))
		}
	}
	if has == "" || has == wanted {
		return nil
	}
	if ours, _, err := Owner(ctx, api, has); err != nil || !ours {
		return err
	}
	pods, err := kube.List[corev1.Pod](ctx, api, metav1.NamespaceAll, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list pods: %w", api.Host, err)
	}
	if users := podsWithDriver(pods, has); len(users) > 0 {
		return fmt.Errorf("%d pods, such as %s, have a volume of the CSI driver %s, and could not terminate "+
			"without it: delete them or remove the volume first", len(users), users[0], has)
	}
	return nil
}

func podsWithDriver(pods []corev1.Pod, driver string) (names []string) {
	for _, p := range pods {
		finished := p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
		if !finished && p.Spec.NodeName != "" && slices.ContainsFunc(p.Spec.Volumes, func(v corev1.Volume) bool {
			return v.CSI != nil && v.CSI.Driver == driver
		}) {
			names = append(names, p.Namespace+"/"+p.Name)
		}
	}
	return names
}
