package preflight

import (
	"context"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// CheckMonitoring rejects objects whose CRD the cluster does not have.
func (pf Checker) CheckMonitoring(ctx context.Context, o options.Options) error {
	if o.Release != "" { // Helm rejects them itself, and a parent chart may add the CRDs after the hook.
		return nil
	}
	for _, m := range []struct {
		kind, flag string
		enabled    bool
	}{
		{"PodMonitor", "pod-monitor", o.Metrics.PodMonitor},
		{"PrometheusRule", "prometheus-rules", o.Metrics.Rules},
	} {
		if !m.enabled {
			continue
		}
		_, err := pf.api.Resource(kube.OfKind("monitoring.coreos.com/v1", m.kind)).List(ctx, metav1.ListOptions{Limit: 1})
		if apierrors.IsNotFound(err) {
			return fmt.Errorf("%s: the cluster has no %s CRD: install the Prometheus Operator first, or %s",
				helmvalues.Name(m.flag), m.kind, helmvalues.Pass(helmvalues.Setting(m.flag, false)))
		}
	}
	return nil
}
