package preflight

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

func TestWarningAboutK3sPolicyController(t *testing.T) {
	node := func(kubelet, args string) (n corev1.Node) {
		n.Status.NodeInfo.KubeletVersion = kubelet
		n.Annotations = map[string]string{k3sArgsAnnotation: args}
		return n
	}
	const k3s = "v1.34.1+k3s1"

	for _, tc := range []struct {
		mode, kubelet, args string
		want                int
	}{
		{options.ModeCNI, k3s, `["server"]`, 1},
		{options.ModeCNI, k3s, "", 1},
		{options.ModeCNI, k3s, `["server","--disable-network-policy","false"]`, 1},
		{options.ModeCNI, k3s, `["server","--disable-network-policy","true"]`, 0},
		{options.ModeCNI, k3s, `["server","--disable-network-policy","--flannel-backend","none"]`, 0},
		{options.ModeCNI, k3s, `["server","--disable-network-policy"]`, 0},
		{options.ModeChained, k3s, `["server"]`, 0},
		{options.ModeCNI, "v1.34.1", "", 0},
	} {
		s := podnetwork.Survey{Nodes: []corev1.Node{node(tc.kubelet, `["agent"]`), node(tc.kubelet, tc.args)}}
		if got, err := checkPlatform(s, options.Options{Mode: tc.mode}, false); err != nil || len(got) != tc.want {
			t.Errorf("%+v: %q, %v", tc, got, err)
		}
	}
}
