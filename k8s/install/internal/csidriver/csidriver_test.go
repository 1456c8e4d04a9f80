package csidriver

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestOnlyMountedVolumesKeepTheDriver(t *testing.T) {
	pod := func(name, driver, node string, phase corev1.PodPhase) (p corev1.Pod) {
		p.Namespace = "shop"
		p.Name = name
		p.Spec.NodeName = node
		p.Status.Phase = phase
		source := corev1.VolumeSource{CSI: &corev1.CSIVolumeSource{Driver: driver}}
		p.Spec.Volumes = []corev1.Volume{{}, {VolumeSource: source}}
		return p
	}
	got := podsWithDriver([]corev1.Pod{
		pod("running", "ours", "node1", corev1.PodRunning), pod("starting", "ours", "node1", corev1.PodPending),
		pod("unscheduled", "ours", "", corev1.PodPending), pod("done", "ours", "node1", corev1.PodSucceeded),
		pod("other", "theirs", "node1", corev1.PodRunning),
	}, "ours")
	if want := []string{"shop/running", "shop/starting"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
