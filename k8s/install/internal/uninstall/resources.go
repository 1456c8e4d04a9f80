package uninstall

import (
	"context"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/progress"
	"causeway/k8s/internal/peerings"
)

// KeepUsed removes the CRD of a kind from the objects to delete, unless it is known
// to have no objects.
func (u Uninstaller) KeepUsed(
	ctx context.Context, remove []kube.Entry, kind kube.Entry, report func(progress.Step),
) []kube.Entry {
	list, err := u.api.Resource(kind).List(ctx, metav1.ListOptions{Limit: 1})
	if apierrors.IsNotFound(err) || (err == nil && len(list.Items) == 0) {
		return remove
	}
	name := kind.Resource().GroupResource().String()
	report(progress.Step{Object: "CustomResourceDefinition " + name, Did: progress.Left, Text: "it has objects; --purge deletes it"})
	return slices.DeleteFunc(remove, func(e kube.Entry) bool { return e.GetName() == name })
}

// MarkPeeringsUninstalled keeps the Peerings that outlive an installation from
// staying Ready. A controller does that as it stops, but may have crashed or, with
// Helm, lost its permissions first. A failure does not stop the uninstall.
func (u Uninstaller) MarkPeeringsUninstalled(ctx context.Context, report func(progress.Step)) {
	api := u.api.Resource(kube.OfKind(peerings.APIVersion, peerings.Kind))
	if err := peerings.MarkUninstalled(ctx, api); err != nil {
		report(progress.Step{Object: "Peerings", Did: progress.Left, Text: "their status is outdated: " + err.Error()})
	}
}
