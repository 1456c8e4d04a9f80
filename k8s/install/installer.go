package install

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/version"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
)

// UnknownVersion marks an image that nothing has verified. No rollback returns to it.
const UnknownVersion = "unknown"

// annotationInstaller has the version of the agents' image, or else of the CLI that installed it.
// Kubernetes copies it to each new ControllerRevision, and it restarts no pod.
const annotationInstaller = "causeway.io/installer"

// installerOf returns the value of annotationInstaller for the options' image. A rollback
// finds its image by it, so it must not advance while the previous version runs.
func (c *Cluster) installerOf(ctx context.Context, o options.Options, s Settings) string {
	if s.ImageVersion != "" {
		return s.ImageVersion
	}

	// If this read fails, so does the apply that follows it.
	agents, err := kube.Get[appsv1.DaemonSet](ctx, c.api, o.Namespace, AgentName)
	switch {
	case err != nil:
		return version.Number // It is a new installation.
	case agents.Spec.Template.Spec.Containers[0].Image == o.Image:
		return cmp.Or(agents.Annotations[annotationInstaller], UnknownVersion) // kubectl or Helm may have applied it.
	case strings.HasSuffix(o.Image, ":"+version.ImageTag()):
		return version.Number
	}
	return UnknownVersion
}

func markInstaller(objects []runtime.Object, installer string) {
	for _, object := range objects {
		if agents, ok := object.(*appsv1.DaemonSet); ok && agents.Name == AgentName {
			metav1.SetMetaDataAnnotation(&agents.ObjectMeta, annotationInstaller, installer)
		}
	}
}

// RollbackImage returns the agents' image from before the upgrade to this version,
// or "" if their DaemonSet's history does not reach back that far.
func (c *Cluster) RollbackImage(ctx context.Context, namespace string) (string, error) {
	all, err := kube.List[appsv1.ControllerRevision](ctx, c.api, namespace, metav1.ListOptions{
		LabelSelector: naming.SelectorText(naming.AgentComponent),
	})
	if err != nil {
		return "", fmt.Errorf("the API server %s: list ControllerRevisions: %w", c.api.Host, err)
	}
	slices.SortFunc(all, func(a, b appsv1.ControllerRevision) int { return cmp.Compare(b.Revision, a.Revision) })
	for _, revision := range all {
		if !version.IsPrevious(revision.Annotations[annotationInstaller]) {
			continue
		}
		template, err := kube.TemplateOf(revision)
		if err != nil {
			return "", err
		}
		return template.Spec.Containers[0].Image, nil
	}
	return "", nil
}
