package install

import (
	"context"
	"maps"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/version"
	"causeway/k8s/install/internal/kube"
	"causeway/lb"
)

// failoverWarnings names the Services whose failover order no longer keeps failing
// requests in one cluster. Helm records no version, so each of its upgrades warns.
func (c *apiClient) failoverWarnings(ctx context.Context, has *Options) []string {
	if has == nil {
		return nil
	}
	agents, err := kube.Get[appsv1.DaemonSet](ctx, c, has.Namespace, AgentName)
	if err == nil && !version.After("0.6.0", agents.Annotations[annotationInstaller]) {
		return nil
	}

	services, err := kube.List[corev1.Service](ctx, c, "", metav1.ListOptions{})
	if err != nil {
		return []string{"cannot tell which Services will fail over by results: " + err.Error()}
	}

	var names []string
	for _, s := range services {
		name, annotations := s.Name, s.Annotations
		if export, err := lb.DecodeExport(annotations[lb.AnnotationExport]); err == nil && len(export.Annotations) > 0 {
			name, annotations = annotations[lb.AnnotationImport], maps.Clone(annotations)
			maps.Copy(annotations, export.Annotations)
		}

		name = s.Namespace + "/" + name
		switch {
		case annotations[lb.AnnotationFailover] == "", annotations[lb.AnnotationFailoverStrict] == "true":
		case annotations[lb.AnnotationL7OutlierFailures] == "0":
		case annotations[lb.AnnotationL7] == "enabled":
			names = append(names, name)
		case has.Gateway.Enabled:
			names = append(names, name+" (through routes)")
		}
	}
	if len(names) == 0 {
		return nil
	}

	slices.Sort(names)
	return []string{"from 0.6.0 on, requests leave a cluster that fails them, although its pods are ready. " +
		"These Services have a failover order: " + nameSome(names) + ". For an active-passive one, set " +
		lb.AnnotationL7OutlierFailures + `: "0" first, and ` + lb.AnnotationFailoverStrict + `: "true" once all clusters are upgraded`}
}
