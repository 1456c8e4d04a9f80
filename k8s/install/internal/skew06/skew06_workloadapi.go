package skew06

import (
	"context"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/watch"
)

// Version 0.6.0 serves the Workload API's TCP endpoint to every pod, whatever its spec says.

// workloadAPIClosures names the pods that have the endpoint's address only in a ConfigMap.
func (fd Finder) workloadAPIClosures(ctx context.Context, o options.Options) ([]string, error) {
	if !o.WorkloadIdentity.Enabled || o.Mode == options.ModeChained {
		return nil, nil
	}

	port := uint16(o.Ports.WithDefaults().WorkloadAPI)
	general := []string{fmt.Sprintf("port %d will serve SVIDs only to pods whose spec names it; "+
		"if a pod has that address only in a file, a Secret or its image, set %s in its env", port, watch.SPIFFESocketVariable)}

	configMaps, err := kube.List[corev1.ConfigMap](ctx, fd.api, metav1.NamespaceAll, metav1.ListOptions{})
	if kube.Unreadable(err) { // as in Helm's setup Job
		return general, nil
	}
	if err != nil {
		return general, fmt.Errorf("the API server %s: list ConfigMaps: %w", fd.api.Host, err)
	}

	_, pods, err := fd.listPodsAndNamespaces(ctx)
	return append(general, refusedSVIDClients(pods, configMaps, port)...), err
}

func refusedSVIDClients(pods []corev1.Pod, configMaps []corev1.ConfigMap, port uint16) (lines []string) {
	hasAddress := map[types.NamespacedName]bool{}
	for _, m := range configMaps {
		if slices.ContainsFunc(slices.Collect(maps.Values(m.Data)), func(text string) bool { return watch.HasTCPURL(text, port) }) {
			hasAddress[types.NamespacedName{Namespace: m.Namespace, Name: m.Name}] = true
		}
	}

	for i := range pods {
		pod := &pods[i]
		used := configMapsOf(&pod.Spec)
		at := slices.IndexFunc(used, func(name string) bool {
			return hasAddress[types.NamespacedName{Namespace: pod.Namespace, Name: name}]
		})
		if at >= 0 && !watch.NamesWorkloadAPI(pod, port) {
			lines = append(lines, fmt.Sprintf("pod %s/%s will get no SVID at the address in ConfigMap %s; set %s in its env",
				pod.Namespace, pod.Name, used[at], watch.SPIFFESocketVariable))
		}
	}
	return lines
}

// configMapsOf returns the ConfigMaps from which a pod has files or variables.
func configMapsOf(spec *corev1.PodSpec) (names []string) {
	for _, v := range spec.Volumes {
		if v.ConfigMap != nil {
			names = append(names, v.ConfigMap.Name)
		}
		if v.Projected == nil {
			continue
		}
		for _, source := range v.Projected.Sources {
			if source.ConfigMap != nil {
				names = append(names, source.ConfigMap.Name)
			}
		}
	}

	for _, c := range slices.Concat(spec.InitContainers, spec.Containers) {
		for _, from := range c.EnvFrom {
			if from.ConfigMapRef != nil {
				names = append(names, from.ConfigMapRef.Name)
			}
		}
		for _, v := range c.Env {
			if v.ValueFrom != nil && v.ValueFrom.ConfigMapKeyRef != nil {
				names = append(names, v.ValueFrom.ConfigMapKeyRef.Name)
			}
		}
	}
	return names
}
