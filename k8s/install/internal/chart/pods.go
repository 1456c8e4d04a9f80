package chart

import (
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// This file has the pods that the CLI runs for a while, and that are no part of an installation.

// An UndoPlan says how far the cleanup of the nodes goes.
type UndoPlan struct {
	// OnlyCNI limits it to its first step, the CNI configuration.
	OnlyCNI bool
	// Purge also deletes the nodes' keys and etcd's data, so etcd must have stopped.
	Purge bool
}

// UndoDaemonSet returns the DaemonSet that cleans the nodes.
func UndoDaemonSet(o options.Options, plan UndoPlan) (*appsv1.DaemonSet, error) {
	return renderOne[*appsv1.DaemonSet](o, map[string]any{"Undo": plan}, "undo.yaml")
}

// CleanupJob returns the Job that deletes the controller's output.
func CleanupJob(o options.Options) (kube.Entry, error) {
	job, err := renderOne[*unstructured.Unstructured](o, nil, "cleanup-job.yaml")
	return kube.Entry{Unstructured: job}, err
}

// ImageCheckPod returns a pod that prints the version of the options' image.
func ImageCheckPod(o options.Options) (*corev1.Pod, error) {
	return renderOne[*corev1.Pod](o, nil, "image-check.yaml")
}

// TestPodBeside returns a test pod for an agent's node, which has the image already.
func TestPodBeside(agent *corev1.Pod, o options.Options) (*corev1.Pod, error) {
	// The controller's constraints may not fit that node.
	o.Controller.Resources = corev1.ResourceRequirements{}
	o.Controller.NodeSelector = nil
	o.Controller.PriorityClassName = ""

	pod, err := renderOne[*corev1.Pod](o, nil, "test-pod.yaml")
	if err != nil {
		return nil, err
	}

	pod.Namespace = o.Namespace
	pod.GenerateName = "causeway-test-"
	// If the command is killed, the pod goes away with the agent's.
	pod.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: agent.Name, UID: agent.UID}}

	pod.Spec.NodeName = agent.Spec.NodeName
	pod.Spec.Tolerations = agent.Spec.Tolerations
	pod.Spec.ImagePullSecrets = agent.Spec.ImagePullSecrets
	return pod, nil
}
