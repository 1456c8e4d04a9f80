package install

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

func TestSetupNamesWhatAnUpgradeCloses(t *testing.T) {
	testenv.Release(t, testenv.Install)
	r := newReleaseTest(t)
	r.addCalico()
	o := sample.Minimal()
	o.Mode = options.ModeChained
	o.Encryption = ""
	o.PodCIDRs = nil
	o.ServiceCIDRs = nil
	const autoRouting = "routeByAddress: ''\n"
	r.upgrade(o, autoRouting)
	r.startMembers(true, 0, 1, 2)
	r.recordVoters()

	deny := kube.Entry{Unstructured: &unstructured.Unstructured{Object: kubetest.Decoded[map[string]any](t, `{
		apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: deny, namespace: default},
		spec: {endpointSelector: {}, ingressDeny: [{fromEntities: [cluster]}]}}`)}}
	r.must(r.admin.api.Resource(deny).Create(t.Context(), deny.Unstructured, metav1.CreateOptions{}))
	probed := kubetest.Decoded[corev1.Pod](t, `{metadata: {name: cart, namespace: default},
		spec: {containers: [{name: cart, image: cart, livenessProbe: {tcpSocket: {port: 9000}}}]}}`)
	r.must(kube.Create(t.Context(), r.admin.api, &probed))

	// Without this key, the options are as 0.6.0 stores them.
	r.must(nil, kube.Patch(t.Context(), r.admin.api,
		&corev1.ConfigMap{Namespace: DefaultNamespace, Name: OptionsName},
		map[string]any{"data": map[string]any{"peer-ips-0.6.0": nil}}))
	r.rejects(o, autoRouting, "of the pod default/cart")

	steps, err := r.setup(o, autoRouting+"setup: {check: false}")
	r.must(nil, err)
	for text, want := range map[string]bool{
		"default/deny will also deny the pods of other clusters": true,
		"open the VXLAN port 4799/udp":                           true,
		"may close more":                                         false,
	} {
		if slices.ContainsFunc(steps, func(s progress.Step) bool { return strings.Contains(s.Object, text) }) != want {
			t.Errorf("whether the Job reports %q is not %t: %v", text, want, steps)
		}
	}

	// Later changes are no upgrade from 0.6.0.
	r.must(r.setup(o, autoRouting))
}
