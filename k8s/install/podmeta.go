package install

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"causeway/internal/installopt"
	"causeway/k8s/install/internal/kube"
)

// podMeta returns the metadata of a component's pods. The user's labels and
// annotations cannot replace Causeway's, on which selectors and rollouts depend.
func (v values) podMeta(component string, annotations map[string]string) metav1.ObjectMeta {
	meta := metav1.ObjectMeta{Labels: labels(component), Annotations: annotations}
	if w := v.workloads[workloadOf[component]]; w != nil {
		meta.Labels, meta.Annotations = overlay(w.PodLabels, meta.Labels), overlay(w.PodAnnotations, annotations)
	}
	return meta
}

func overlay(below, above map[string]string) map[string]string {
	if len(below) == 0 {
		return above
	}
	merged := maps.Clone(below)
	maps.Copy(merged, above)
	return merged
}

// podMetaActions is [values.podMeta] for the chart.
func podMetaActions(e kube.Entry, workload string) (replacements []replacement) {
	found, _, _ := unstructured.NestedFieldNoCopy(e.Object, "spec", "template", "metadata")
	meta := found.(map[string]any)
	for _, f := range [][2]string{{"labels", "podLabels"}, {"annotations", "podAnnotations"}} {
		name := f[0]
		placeholder := "x-" + f[1] + "-x"
		given := strings.ReplaceAll(valueAt(workload+"."+f[1]), "$", "$$")
		own, exists := meta[name].(map[string]any)
		omit := "omit ."
		for _, key := range slices.Sorted(maps.Keys(own)) {
			omit += fmt.Sprintf(" %q", key)
		}
		text := func(header, indent string) string {
			return "${1}{{- with " + given + " }}\n" + header + "${1}{{- range $$key, $$value := " + omit + " }}\n${1}" +
				indent + "{{ quote $$key }}: {{ toString $$value | quote }}\n${1}{{- end }}\n${1}{{- end }}"
		}
		if exists {
			own[placeholder] = "x"
			replacements = append(replacements, replacement{
				regexp.MustCompile(`(?m)^( *)` + placeholder + `: x$`), text("", ""),
			})
			continue
		}
		meta[name] = placeholder
		replacements = append(replacements, replacement{
			regexp.MustCompile(`(?m)^( *)` + name + `: ` + placeholder + `$`), text("${1}"+name+":\n", "  "),
		})
	}
	return replacements
}

// checkPodMeta returns errors that start with the last part of the flag's name.
func (w *Workload) checkPodMeta() error {
	if name := w.PriorityClassName; name != "" {
		if problems := validation.IsDNS1123Subdomain(name); len(problems) > 0 {
			return fmt.Errorf("priority-class %q: %s", name, problems[0])
		}
	}
	if problems := apivalidation.ValidateAnnotations(w.PodAnnotations, field.NewPath("")); len(problems) > 0 {
		return fmt.Errorf("pod-annotations: %s", problems[0].ErrorBody())
	}
	return checkLabels("pod-labels", w.PodLabels)
}

// UpdateStrategy is the part of a DaemonSet's strategy that agents support. They
// cannot surge, because a node runs only one.
type UpdateStrategy struct {
	// Type is RollingUpdate or OnDelete. Empty means RollingUpdate.
	Type          appsv1.DaemonSetUpdateStrategyType `json:"type,omitempty"`
	RollingUpdate RollingUpdate                      `json:"rollingUpdate,omitzero"`
}

// RollingUpdate configures the replacement of agents.
type RollingUpdate struct {
	// MaxUnavailable is a number of nodes or a percentage. nil means 10%.
	MaxUnavailable *intstr.IntOrString `json:"maxUnavailable,omitempty"`
}

const defaultMaxUnavailable = "10%"

// ParseUpdateStrategy parses OnDelete, a number or a percentage. An empty text is
// the default. [Options.Check] validates the result.
func ParseUpdateStrategy(text string) (s UpdateStrategy) {
	if strings.EqualFold(text, string(appsv1.OnDeleteDaemonSetStrategyType)) {
		s.Type = appsv1.OnDeleteDaemonSetStrategyType
	} else if text != "" && text != defaultMaxUnavailable {
		s.RollingUpdate.MaxUnavailable = new(intstr.Parse(text))
	}
	return s
}

func (s UpdateStrategy) check() error {
	if n := s.RollingUpdate.MaxUnavailable; n != nil && ((n.Type == intstr.Int && n.IntVal < 1) ||
		(n.Type == intstr.String && !regexp.MustCompile("^"+installopt.PercentPattern+"$").MatchString(n.StrVal))) {
		return errors.New("--agent-update-strategy: want OnDelete, a positive number, or a percentage such as 25%")
	}
	return nil
}

func (s UpdateStrategy) forDaemonSet() appsv1.DaemonSetUpdateStrategy {
	if s.Type == appsv1.OnDeleteDaemonSetStrategyType {
		return appsv1.DaemonSetUpdateStrategy{Type: s.Type}
	}
	setDefault(&s.RollingUpdate.MaxUnavailable, new(intstr.FromString(defaultMaxUnavailable)))
	return appsv1.DaemonSetUpdateStrategy{
		Type:          appsv1.RollingUpdateDaemonSetStrategyType,
		RollingUpdate: &appsv1.RollingUpdateDaemonSet{MaxUnavailable: s.RollingUpdate.MaxUnavailable},
	}
}

// rolloutActions makes the agents' update strategy and the controller's replicas
// follow the chart's values.
func rolloutActions(e kube.Entry) []replacement {
	spec := e.Object["spec"].(map[string]any)
	switch e.GetName() {
	case ControllerName:
		spec["replicas"] = "x-replicas-x"
		return []replacement{action("x-replicas-x", portAt("controller.replicas", installopt.DefaultReplicas))}
	case AgentName:
		spec["updateStrategy"] = "x-strategy-x"
		return []replacement{action("x-strategy-x", `include "causeway.updateStrategy" .`)}
	}
	return nil
}

func updateStrategyHelper() string {
	return `{{- define "causeway.updateStrategy" -}}
{{- if eq ` + valueAt("agent.updateStrategy.type") + ` "OnDelete" }}{type: OnDelete}{{ else -}}
{type: RollingUpdate, rollingUpdate: {maxUnavailable: {{ ` + valueAt("agent.updateStrategy.rollingUpdate.maxUnavailable") +
		` | default "` + defaultMaxUnavailable + `" | toJson }} }}
{{- end -}}
{{- end -}}
`
}
