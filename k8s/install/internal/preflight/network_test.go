package preflight

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/naming"
)

func TestRecreatedMirrorPodIsNoOtherNetwork(t *testing.T) {
	for annotations, wantRejected := range map[string]bool{"": true, corev1.MirrorPodAnnotationKey + ": hash": false} {
		c := checkerOf(t, map[string]string{
			"kube-system": "{apiVersion: v1, kind: Namespace, metadata: {annotations: {" + naming.AnnotationPurged + ": '2026-01-01T00:00:00Z'}}}",
			"pods":        "[{metadata: {creationTimestamp: '2026-01-02T00:00:00Z', annotations: {" + annotations + "}}, status: {podIP: 10.1.1.7}}]",
		})
		if err := c.checkUnused(t.Context()); (err != nil) != wantRejected {
			t.Errorf("with the annotations {%s}: %v", annotations, err)
		}
	}
}
