package detect

import (
	"context"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	klabels "k8s.io/apimachinery/pkg/labels"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
)

// webhookConfig is a part of a mutating or validating webhook configuration.
type webhookConfig struct {
	Webhooks []webhook `json:"webhooks"`
}

type webhook struct {
	Name          string `json:"name"`
	FailurePolicy string `json:"failurePolicy"`
	ClientConfig  struct {
		// URL is empty if a Service of the cluster serves the webhook.
		URL string `json:"url"`
	} `json:"clientConfig"`
	Rules             []webhookRule        `json:"rules"`
	NamespaceSelector metav1.LabelSelector `json:"namespaceSelector"`
	ObjectSelector    metav1.LabelSelector `json:"objectSelector"`
}

type webhookRule struct {
	Operations []string `json:"operations"`
	APIGroups  []string `json:"apiGroups"`
	Resources  []string `json:"resources"`
	Scope      string   `json:"scope"`
}

// WebhookWarnings names the webhooks that could deadlock with Causeway: its pods
// cannot be created without them, and their own pods wait for an agent. It skips
// what the user may not read.
func (det Detector) WebhookWarnings(ctx context.Context, o options.Options) (warnings []string) {
	namespace := det.namespaceLabels(ctx, o)
	for _, kind := range []string{"MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"} {
		objects, _ := det.api.ListOptional(ctx, naming.AdmissionAPI, kind, 0)
		for _, object := range objects {
			config, err := kube.FromEntry[webhookConfig](&object)
			if err != nil {
				continue
			}
			for _, w := range config.Webhooks {
				if w.blocksPods(namespace, o) {
					warnings = append(warnings, fmt.Sprintf("the webhook %s (%s %s) can block Causeway's pods "+
						"while its own pods wait for an agent, as after all nodes were replaced: "+
						"exempt the namespace %s in its namespaceSelector", w.Name, kind, object.GetName(), o.Namespace))
				}
			}
		}
	}
	return warnings
}

// namespaceLabels returns the labels that the installation's namespace will have.
func (det Detector) namespaceLabels(ctx context.Context, o options.Options) map[string]string {
	all := map[string]string{corev1.LabelMetadataName: o.Namespace}
	if existing, err := kube.Get[corev1.Namespace](ctx, det.api, "", o.Namespace); err == nil {
		maps.Copy(all, existing.Labels)
	}
	if o.Release == "" {
		maps.Copy(all, chart.NamespaceObject(o.Namespace).Labels)
	}
	return all
}

// blocksPods reports whether the webhook runs in the cluster, and must be up to create
// a pod that the pod network depends on. It assumes that any matchConditions hold.
func (w webhook) blocksPods(namespace map[string]string, o options.Options) bool {
	if w.FailurePolicy == "Ignore" || w.ClientConfig.URL != "" {
		return false
	}
	if !slices.ContainsFunc(w.Rules, webhookRule.matchesNewPods) || !selects(w.NamespaceSelector, namespace) {
		return false
	}
	for component, given := range map[string]map[string]string{
		naming.AgentComponent: o.Agent.PodLabels, naming.StoreComponent: o.Etcd.PodLabels, naming.ControllerComponent: o.Controller.PodLabels,
	} {
		if selects(w.ObjectSelector, klabels.Merge(given, naming.Labels(component))) {
			return true
		}
	}
	return false
}

func (r webhookRule) matchesNewPods() bool {
	hasAny := func(list []string, wanted ...string) bool {
		return slices.ContainsFunc(list, func(item string) bool { return slices.Contains(wanted, item) })
	}
	return r.Scope != "Cluster" && hasAny(r.Operations, "CREATE", "*") && hasAny(r.APIGroups, "", "*") &&
		hasAny(r.Resources, "pods", "pods/*", "*", "*/*")
}

func selects(selector metav1.LabelSelector, set map[string]string) bool {
	parsed, err := metav1.LabelSelectorAsSelector(&selector)
	return err == nil && parsed.Matches(klabels.Set(set))
}
