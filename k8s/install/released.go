package install

import (
	"context"
	"fmt"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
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
		has.Agent.NodeSelector, has.Agent.Tolerations = chart.SchedulingOf(&agents.Spec.Template.Spec)
	}
	if store != nil {
		if err := etcdstore.ReadOptions(ctx, c.api, has, store); err != nil {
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
		if store, err := etcdstore.Keeper(c.api, stored.Namespace).Survey(ctx); err != nil || !store.Used() {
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

func sameSize(a, b string) bool {
	x, errA := resource.ParseQuantity(a)
	y, errB := resource.ParseQuantity(b)
	return errA == nil && errB == nil && x.Equal(y)
}
