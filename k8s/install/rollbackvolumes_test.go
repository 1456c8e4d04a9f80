package install

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/rollback"
)

func TestRollbackNamesPodsWhoseSVIDFilesChange(t *testing.T) {
	pod := func(name, driver, subdomain string, group *int64) corev1.Pod {
		return corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: name}, Spec: corev1.PodSpec{
			NodeName: "node1", Subdomain: subdomain, SecurityContext: &corev1.PodSecurityContext{FSGroup: group},
			Volumes: []corev1.Volume{{VolumeSource: corev1.VolumeSource{CSI: &corev1.CSIVolumeSource{Driver: driver}}}},
		}}
	}
	var lost rollback.Losses
	WorkloadIdentity{Enabled: true, DNSDomain: "cluster.local"}.addVolumeLosses(&lost, []corev1.Pod{
		pod("psql", "csi.spiffe.io", "", new(int64(999))), pod("redis-0", "csi.spiffe.io", "redis", nil),
		pod("web", "csi.spiffe.io", "", nil), pod("other-0", "other.example", "other", new(int64(999))),
	})
	if len(lost) != 2 || lost.Fatal() || lost[0].UsedBy() != "Pod shop/psql" || lost[1].UsedBy() != "Pod shop/redis-0" {
		t.Errorf("got %+v", lost)
	}
}
