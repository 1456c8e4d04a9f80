package watch

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestWorkloadOf(t *testing.T) {
	for owner, want := range map[string]string{
		"ReplicaSet/shop-v2-7d9f8b6c5": "Deployment/shop-v2",
		"ReplicaSet/shop-v2":           "ReplicaSet/shop-v2",
		"StatefulSet/db":               "StatefulSet/db",
		"DaemonSet/logs":               "DaemonSet/logs",
		"Job/backup-29975040":          "CronJob/backup",
		"Job/migrate-20261001":         "Job/migrate-20261001",
		"Job/29975040":                 "Job/29975040",
		"Node/node1":                   "",
		"":                             "",
	} {
		pod := &corev1.Pod{
			Labels:          map[string]string{"pod-template-hash": "7d9f8b6c5"},
			OwnerReferences: []metav1.OwnerReference{{Kind: "ConfigMap", Name: "not-a-controller"}}}
		if kind, name, ok := strings.Cut(owner, "/"); ok {
			pod.OwnerReferences = append(pod.OwnerReferences, metav1.OwnerReference{
				Kind: kind, Name: name, Controller: new(true),
			})
		}
		slimPod(pod)
		if got := workloadOf(pod); got != want {
			t.Errorf("owner %q: %q, want %q", owner, got, want)
		}
	}
}
