package gateway

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestBypass(t *testing.T) {
	nodePort := corev1.ServiceSpec{Ports: []corev1.ServicePort{{NodePort: 30080}}}
	for _, c := range []struct {
		chained bool
		spec    corev1.ServiceSpec
		want    string
	}{
		{false, nodePort, ""},
		{false, corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone}, "directly"},
		{true, corev1.ServiceSpec{}, "agent is ready"},
		{true, nodePort, "node ports at any time"},
	} {
		got := Bypass(Config{Chained: c.chained}, &corev1.Service{Spec: c.spec})
		if !strings.HasSuffix(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("got %q, want it to end with %q", got, c.want)
		}
	}
}
