package install

import (
	"context"
	_ "embed"
	"fmt"
	"maps"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/kube"
)

// Rules holds the Prometheus alerting rules documented in docs/use/alerts.md.
//
//go:embed alerts.yaml
var Rules string

// Metrics selects objects for the Prometheus Operator.
type Metrics struct {
	PodMonitor bool `json:"podMonitor,omitempty"`
	Rules      bool `json:"rules,omitempty"`
	// Labels are added to both objects, for the selectors of a Prometheus.
	Labels map[string]string `json:"labels,omitempty"`
}

const monitoringAPI = "monitoring.coreos.com/v1"

// A monitor is an object for the Prometheus Operator.
type monitor struct {
	kind, name, spec string
	// value enables it below "metrics" in the chart, and flag in the CLI.
	file, value, flag string
	enabled           bool
}

func (m Metrics) monitors() []monitor {
	pods := fmt.Sprintf("selector:\n  matchLabels: %s\npodMetricsEndpoints:\n- port: %s",
		jsonText(AgentLabels()), MetricsPortName)
	return []monitor{
		{"PodMonitor", AgentName, pods, "podmonitor-agent.yaml", "podMonitor", "--pod-monitor", m.PodMonitor},
		{"PrometheusRule", "causeway", Rules, "prometheusrule.yaml", "rules", "--prometheus-rules", m.Rules},
	}
}

func (o *Options) monitoringObjects() (all []runtime.Object) {
	for _, m := range o.Metrics.monitors() {
		if !m.enabled {
			continue
		}
		e := kube.OfKind(monitoringAPI, m.kind)
		spec := map[string]any{}
		merged := labels("")
		utilruntime.Must(yaml.Unmarshal([]byte(m.spec), &spec)) // It is a constant.
		maps.Copy(merged, o.Metrics.Labels)
		e.SetName(m.name)
		e.SetNamespace(o.Namespace)
		e.SetLabels(merged)
		e.Object["spec"] = spec
		all = append(all, e.Unstructured)
	}
	return all
}

// checkMonitoring rejects objects whose CRD the cluster does not have.
func (pf preflight) checkMonitoring(ctx context.Context, o Options) error {
	if o.Release != "" { // Helm rejects them itself, and a parent chart may add the CRDs after the hook.
		return nil
	}
	for _, m := range o.Metrics.monitors() {
		if !m.enabled {
			continue
		}
		_, err := pf.api.Resource(kube.OfKind(monitoringAPI, m.kind)).List(ctx, metav1.ListOptions{Limit: 1})
		if apierrors.IsNotFound(err) {
			return fmt.Errorf(
				"%s: the cluster has no %s CRD: install the Prometheus Operator first, or pass %[1]s=false",
				m.flag, m.kind)
		}
	}
	return nil
}

// monitoring returns the chart's templates for monitoringObjects.
func monitoring() map[string]string {
	// Prometheus has template actions of its own.
	escape := strings.NewReplacer("{{", `{{ "{{" }}`, "}}", `{{ "}}" }}`, "\n", "\n  ")
	files := map[string]string{}
	for _, m := range (Metrics{}).monitors() {
		files[m.file] = fmt.Sprintf(`{{- if .Values.metrics.%s }}
{{- $labels := dict %q "causeway" %q "causeway" }}
{{- range $name, $value := %s | default dict }}{{ $_ := set $labels $name (toString $value) }}{{ end }}
apiVersion: %s
kind: %s
metadata:
  name: %s
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ toJson $labels }}
spec:
  %s
{{- end }}
`, m.value, labelName, labelPartOf, valueAt("metrics.labels"), monitoringAPI, m.kind, m.name,
			escape.Replace(strings.TrimRight(m.spec, "\n")))
	}
	return files
}
