package etcdstore

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// ReadOptions sets the options that etcd's StatefulSet and volumes reveal, except those
// that only affect the pods.
func ReadOptions(ctx context.Context, api *kube.Client, has *options.Options, store *appsv1.StatefulSet) error {
	has.Etcd.Token = podnetwork.PodSetting(&store.Spec.Template.Spec, "--initial-cluster-token")
	for _, claim := range store.Spec.VolumeClaimTemplates {
		has.Etcd.StorageClass = ""
		if claim.Spec.StorageClassName != nil {
			has.Etcd.StorageClass = *claim.Spec.StorageClassName
		}
		has.Etcd.StorageSize = claim.Spec.Resources.Requests.Storage().String()
	}
	objects, err := Keeper(api, store.Namespace).Survey(ctx)
	if err != nil {
		return err
	}
	if existing := objects.Existing(); existing != nil {
		has.Etcd.Members = existing.Members
	}
	return nil
}

// readPods sets the options that etcd's pod template reveals.
func readPods(o *options.Options, template *corev1.PodTemplateSpec) {
	pod := &template.Spec
	etcd := pod.Containers[0]
	o.Etcd.Token = podnetwork.PodSetting(pod, "--initial-cluster-token")
	o.Image = etcd.Image
	o.NodeCredentials = slices.Contains(etcd.Args, naming.NodeCredentialsFlag)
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
	o.Etcd.NodeSelector, o.Etcd.Tolerations = chart.SchedulingOf(pod)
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
