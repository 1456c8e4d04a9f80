package install

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// This file finds out how a Helm release is installed. Its stored options are
// not enough, because Helm may fail or skip its hooks.

// released returns the installed options, or nil for a new installation, and the
// settings that were detected earlier.
func (c *Cluster) released(ctx context.Context, namespace string) (has *options.Options, d detected, err error) {
	stored, err := kube.Find[corev1.ConfigMap](ctx, c.api, namespace, OptionsName)
	if stored == nil {
		return nil, d, err
	}
	agents, err := kube.Find[appsv1.DaemonSet](ctx, c.api, namespace, AgentName)
	if err != nil {
		return nil, d, err
	}
	store, err := kube.Find[appsv1.StatefulSet](ctx, c.api, namespace, StoreName)
	if err != nil {
		return nil, d, err
	}

	has, d, err = c.storedOptions(ctx, stored, store != nil || agents != nil)
	if has == nil || err != nil {
		return nil, d, err
	}
	if agents != nil {
		has.Agent.NodeSelector, has.Agent.Tolerations = schedulingOf(&agents.Spec.Template.Spec)
	}
	if store != nil {
		if err := readStore(ctx, c.api, has, store); err != nil {
			return nil, d, err
		}
	}
	return has, d, nil
}

// storedOptions returns nil if the options outlived the installation and its
// data, or if Helm created nothing after the Job had stored them.
func (c *Cluster) storedOptions(
	ctx context.Context, stored *corev1.ConfigMap, running bool,
) (has *options.Options, d detected, err error) {
	if !running {
		if store, err := keeper(c.api, stored.Namespace).Survey(ctx); err != nil || !store.Used() {
			return nil, d, err
		}
	}
	// Unknown fields are ignored, so that a rollback can read a later release's.
	if has, err = options.ParseStored(stored, yaml.Unmarshal); err != nil {
		return nil, d, fmt.Errorf("ConfigMap %s/%s: %s: %w", stored.Namespace, stored.Name, options.StoredKey, err)
	}
	if err := yaml.Unmarshal([]byte(stored.Data[detectedKey]), &d); err != nil {
		return nil, d, fmt.Errorf("ConfigMap %s/%s: %s: %w", stored.Namespace, stored.Name, detectedKey, err)
	}
	return has, d, nil
}

// revisions returns a component's current and earlier pod templates, by the
// names of their ControllerRevisions.
func revisions(
	ctx context.Context, api *kube.Client, namespace, component string,
) (map[string]corev1.PodTemplateSpec, error) {
	all, err := kube.List[appsv1.ControllerRevision](ctx, api, namespace, metav1.ListOptions{
		LabelSelector: naming.LabelComponent + "=" + component,
	})
	if err != nil {
		return nil, fmt.Errorf("the API server %s: list ControllerRevisions: %w", api.Host, err)
	}
	templates := map[string]corev1.PodTemplateSpec{}
	for _, revision := range all {
		if templates[revision.Name], err = templateOf(revision); err != nil {
			return nil, err
		}
	}
	return templates, nil
}

func templateOf(revision appsv1.ControllerRevision) (corev1.PodTemplateSpec, error) {
	var patch struct {
		Spec struct{ Template corev1.PodTemplateSpec }
	}
	if err := yaml.Unmarshal(revision.Data.Raw, &patch); err != nil {
		return patch.Spec.Template, fmt.Errorf("ControllerRevision %s/%s: %w", revision.Namespace, revision.Name, err)
	}
	return patch.Spec.Template, nil
}

// readStore sets the options that etcd's StatefulSet and volumes reveal, except those
// that only affect the pods.
func readStore(ctx context.Context, api *kube.Client, has *options.Options, store *appsv1.StatefulSet) error {
	has.Etcd.Token = podnetwork.PodSetting(&store.Spec.Template.Spec, "--initial-cluster-token")
	for _, claim := range store.Spec.VolumeClaimTemplates {
		has.Etcd.StorageClass = ""
		if claim.Spec.StorageClassName != nil {
			has.Etcd.StorageClass = *claim.Spec.StorageClassName
		}
		has.Etcd.StorageSize = claim.Spec.Resources.Requests.Storage().String()
	}
	objects, err := keeper(api, store.Namespace).Survey(ctx)
	if err != nil {
		return err
	}
	if existing := objects.Existing(); existing != nil {
		has.Etcd.Members = existing.Members
	}
	return nil
}

func sameSize(a, b string) bool {
	x, errA := resource.ParseQuantity(a)
	y, errB := resource.ParseQuantity(b)
	return errA == nil && errB == nil && x.Equal(y)
}

// readStorePods sets the options that etcd's pod template reveals.
func readStorePods(o *options.Options, template *corev1.PodTemplateSpec) {
	pod := &template.Spec
	etcd := pod.Containers[0]
	o.Etcd.Token = podnetwork.PodSetting(pod, "--initial-cluster-token")
	o.Image = etcd.Image
	o.NodeCredentials = slices.Contains(etcd.Args, NodeCredentialsFlag)
	for flag, port := range map[string]*uint16{
		"--listen-client": &o.Ports.EtcdClient, "--listen-peer": &o.Ports.EtcdPeer,
		"--listen-health": &o.Ports.EtcdHealth,
	} {
		_, number, _ := strings.Cut(podnetwork.PodSetting(pod, flag), ":")
		_, _ = fmt.Sscan(number, port) // It stays as it is.
	}
	// Equal quantities may have different texts, which would look like a change.
	if !equality.Semantic.DeepEqual(o.Etcd.Resources, etcd.Resources) {
		o.Etcd.Resources = etcd.Resources
	}
	o.Etcd.NodeSelector, o.Etcd.Tolerations = schedulingOf(pod)
	o.Etcd.PriorityClassName = pod.PriorityClassName
	o.Etcd.PodLabels = template.Labels
	o.Etcd.PodAnnotations = maps.Clone(template.Annotations)
	delete(o.Etcd.PodAnnotations, naming.AnnotationRestartedAt)
	o.APIServer = options.APIServer{}
	o.ImagePullSecrets = nil
	if host := podnetwork.PodSetting(pod, "KUBERNETES_SERVICE_HOST"); host != "" {
		o.APIServer = options.APIServer{Host: host, Port: podnetwork.PodSetting(pod, "KUBERNETES_SERVICE_PORT")}
	}
	for _, secret := range pod.ImagePullSecrets {
		o.ImagePullSecrets = append(o.ImagePullSecrets, secret.Name)
	}
}

// schedulingOf returns the constraints that the chart has added to a pod.
func schedulingOf(pod *corev1.PodSpec) (selector map[string]string, tolerations []corev1.Toleration) {
	selector = maps.Clone(pod.NodeSelector)
	delete(selector, corev1.LabelOSStable)
	for _, t := range pod.Tolerations {
		isDefault := len(pod.Tolerations) == 1 && t == corev1.Toleration{Operator: corev1.TolerationOpExists}
		if !isDefault && !slices.Contains(chart.StoreTolerations, t) {
			tolerations = append(tolerations, t)
		}
	}
	return selector, tolerations
}
