package watch

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/k8s"
	"causeway/k8s/internal/apitest"
	"causeway/policy"
)

func newPod(name, node string, labels map[string]string) *corev1.Pod {
	return &corev1.Pod{
		Name: name, Labels: labels,
		Spec: corev1.PodSpec{NodeName: node, Containers: []corev1.Container{{Name: "c", Image: "none"}}},
	}
}

func testPods(t *testing.T, shared *harness) {
	namespace := shared.namespace("pods")
	pods := shared.api.Client.CoreV1().Pods(namespace)
	h := newHarness(t, shared.api, shared.api.Kubeconfig(t, apitest.AdminToken))
	notified := make(chan string, 100)
	h.OnPodLabels(func(namespace, name string, labels identity.Labels) {
		notified <- namespace + "/" + name + " " + labels.String()
	})
	h.run().waitSynced()
	create := func(pod *corev1.Pod) *corev1.Pod {
		t.Helper()
		pod, err := pods.Create(t.Context(), pod, metav1.CreateOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return pod
	}

	// A lookup waits for the pod to appear.
	type answer struct {
		labels identity.Labels
		err    error
	}
	asked := make(chan answer, 1)
	go func() {
		labels, err := h.PodLabels(t.Context(), namespace, "shop", "")
		asked <- answer{labels, err}
	}()
	create(newPod("elsewhere", "node2", map[string]string{"app": "other"}))
	shop := newPod("shop", "node1", map[string]string{
		"app": "shop", "controller-revision-hash": "abc", "statefulset.kubernetes.io/pod-name": "shop",
	})
	shop.Spec.Containers[0].Ports = []corev1.ContainerPort{
		{ContainerPort: 8080, HostPort: 80},
		{ContainerPort: 53, HostPort: 53, Protocol: corev1.ProtocolUDP, HostIP: "127.0.0.1"}, {ContainerPort: 81},
	}
	shop = create(shop)
	want := identity.Labels{
		"app": "shop", identity.NamespaceLabel: namespace,
		policy.OmittedLabel: policy.ListOmitted([]string{"controller-revision-hash", "statefulset.kubernetes.io/pod-name"}),
	}
	select {
	case got := <-asked:
		if got.err != nil || !reflect.DeepEqual(got.labels, want) {
			t.Fatalf("got %v, %v, want %v", got.labels, got.err, want)
		}
	case <-time.After(waitTimeout):
		t.Fatal("no answer although the pod is there")
	}
	if got := <-notified; got != namespace+"/shop "+want.String() {
		t.Errorf("told of %s", got)
	}

	// One label is not part of the identity, and one is.
	shop.Labels["controller-revision-hash"] = "x"
	shop, err := pods.Update(t.Context(), shop, metav1.UpdateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	shop.Labels["tier"] = "front"
	if shop, err = pods.Update(t.Context(), shop, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	want["tier"] = "front"
	if got := <-notified; got != namespace+"/shop "+want.String() {
		t.Errorf("told of %s, want %s", got, want)
	}
	if got, err := h.PodLabels(t.Context(), namespace, "shop", string(shop.UID)); err != nil ||
		!reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %v", got, err)
	}

	// Neither a pod with another UID nor one on another node matches.
	short, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = h.PodLabels(short, namespace, "shop", "another")
	if err == nil || !errors.Is(err, context.Canceled) ||
		!strings.Contains(err.Error(), "another pod with that name exists") {
		t.Errorf("got %v", err)
	}
	_, err = h.PodLabels(short, namespace, "elsewhere", "")
	if err == nil ||
		!strings.Contains(err.Error(), "is not known to be on node node1") {
		t.Errorf("got %v", err)
	}

	// Its host ports are known before it runs.
	if got := h.HostPortsOf(namespace, "shop", string(shop.UID)); len(got) != 2 {
		t.Errorf("the pending pod has the host ports %v, want two", got)
	}
	if got := h.HostPortsOf(namespace, "shop", "another"); got != nil {
		t.Errorf("another pod with its name has the host ports %v", got)
	}

	// A pod's addresses are known while it runs.
	runs := func(phase corev1.PodPhase, want ...RunningPod) {
		t.Helper()
		shop.Status.Phase = phase
		shop.Status.PodIPs = []corev1.PodIP{{IP: "10.1.1.7"}, {IP: "fd00::7"}}
		if shop, err = pods.UpdateStatus(t.Context(), shop, metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
		for deadline := time.After(waitTimeout); ; {
			got, changed := h.RunningPods()
			if reflect.DeepEqual(got, want) {
				return
			}
			select {
			case <-changed:
			case <-deadline:
				t.Fatalf("%s: %+v run, want %+v", phase, got, want)
			}
		}
	}
	runs(corev1.PodRunning, RunningPod{
		namespace, "shop", string(shop.UID),
		[]netip.Addr{netip.MustParseAddr("10.1.1.7"), netip.MustParseAddr("fd00::7")},
		[]HostPort{{Port: 80, Target: 8080, Protocol: l4.TCP}, {53, 53, l4.UDP, netip.MustParseAddr("127.0.0.1")}},
		false, "",
	})
	runs(corev1.PodSucceeded)

	// Each unsupported host port gets its own Event, even if the pod's name is
	// as long as an Event's can be.
	deaf := newPod(strings.Repeat("a", 236)+"-name", "node1", nil)
	for port := range int32(2) {
		deaf.Spec.Containers[0].Ports = append(deaf.Spec.Containers[0].Ports, corev1.ContainerPort{
			ContainerPort: 8080, HostPort: 81 + port, Protocol: corev1.ProtocolSCTP,
		})
	}
	deaf = create(deaf)
	for port := range 2 {
		h.waitEvent(t, "Pod", deaf,
			fmt.Sprintf("Unsupported: hostPort %d is not served: protocol SCTP is not available", 81+port))
	}

	// An identity has no room for all of these labels.
	many := map[string]string{}
	for i := range identity.MaxLabels {
		many[fmt.Sprintf("label-%d", i)] = "x"
	}
	create(newPod("many", "node1", many))
	kept, err := h.PodLabels(t.Context(), namespace, "many", "")
	if err != nil || kept[policy.OmittedLabel] == "" {
		t.Errorf("got %v, %v", kept, err)
	}

	// The pod is deleted and recreated with the same name.
	if err := pods.Delete(t.Context(), "shop", metav1.DeleteOptions{GracePeriodSeconds: new(int64)}); err != nil {
		t.Fatal(err)
	}
	again := create(newPod("shop", "node1", map[string]string{"app": "new"}))
	got, err := h.PodLabels(t.Context(), namespace, "shop", string(again.UID))
	if err != nil || got["app"] != "new" {
		t.Errorf("got %v, %v", got, err)
	}

	testStaticPod(t, h, namespace)
	testKubeProxyPod(t, h, namespace)
	testNetworkUnavailable(t, h)
}

func TestPodLabels(t *testing.T) {
	base := map[string]string{"app": "shop", "example.org/tier": "front"}
	for _, key := range []string{
		"pod-template-hash", "controller-revision-hash", "pod-template-generation", "statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index",
		"batch.kubernetes.io/job-completion-index", "batch.kubernetes.io/job-name", "batch.kubernetes.io/controller-uid", "job-name", "controller-uid",
	} {
		pod := newPod("shop", "node1", maps.Clone(base))
		pod.Namespace = "web"
		pod.Labels[key] = "x"
		want := identity.Labels{"app": "shop", "example.org/tier": "front", identity.NamespaceLabel: "web"}
		if !strings.HasSuffix(key, "-hash") && key != "pod-template-generation" {
			want[policy.OmittedLabel] = policy.ListOmitted([]string{key})
		}
		if got, err := podLabels(pod, nil); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("with %s: %v, %v", key, got, err)
		}
		if got, _ := podLabels(pod, map[string]bool{key: true}); got[key] != "x" {
			t.Errorf("a policy asks for %s: %v", key, got)
		}
	}
	pod := newPod("shop", "node1", map[string]string{identity.NamespaceLabel: "kube-system"})
	pod.Namespace = "web"
	if got, err := podLabels(pod, nil); err != nil || got[identity.NamespaceLabel] != "web" {
		t.Errorf("a pod that calls another namespace its own: %v, %v", got, err)
	}
}

func TestCrowdedPodCanBeQuarantined(t *testing.T) {
	for _, count := range []int{identity.MaxLabels, 200} {
		pod := newPod("shop", "node1", map[string]string{"quarantine": "true"})
		pod.Namespace = "web"
		for i := range count {
			pod.Labels[fmt.Sprintf("label-%03d", i)] = "x"
		}

		got, err := podLabels(pod, map[string]bool{"quarantine": true})
		if err != nil || got["quarantine"] != "true" {
			t.Fatalf("with %d labels: %v, %v", count, got, err)
		}

		// Another cluster's deny rule may use a label that the identity lacks.
		denied := policy.Peer{Kind: policy.Pod, Denies: true, Pods: policy.Selector{}.And(policy.Is(fmt.Sprintf("label-%03d", count-1), "x"))}
		if !denied.Matches(&policy.End{Kind: policy.Pod, Labels: got}) {
			t.Errorf("with %d labels, a deny rule misses the last one", count)
		}
	}
}

func TestPodWithTooManyUsedLabelsFailsClosed(t *testing.T) {
	pod := newPod("shop", "node1", map[string]string{"quarantine": "true"})
	pod.Namespace = "web"
	used := map[string]bool{"quarantine": true, "trusted": true}
	for i := range identity.MaxLabels {
		key := fmt.Sprintf("label-%02d", i)
		pod.Labels[key] = "x"
		used[key] = true
	}

	labels, err := podLabels(pod, used)
	if err != nil || labels[identity.NamespaceLabel] != "web" {
		t.Fatalf("the labels are %v: %v", labels, err)
	}

	selecting := func(key string, rules ...policy.Rule) *policy.Policy {
		spec := policy.Spec{Subject: policy.Selector{policy.Is(key, "true")}, Isolates: [2]bool{true, true}, Rules: rules}
		return &policy.Policy{Tier: policy.Network, Specs: []policy.Spec{spec}}
	}
	allowAll := policy.Rule{Direction: policy.Egress, Action: policy.Allow, Peers: []policy.Peer{{Any: true}}}
	policies := []*policy.Policy{selecting("quarantine"), selecting("trusted", allowAll)}

	c := policy.Connection{From: policy.End{Kind: policy.Pod, Labels: labels}, To: policy.End{Kind: policy.World}}
	if v := policy.Decide(policies, policy.Egress, &c); v.Allowed {
		t.Errorf("the quarantined pod's egress is allowed: %+v", v)
	}

	// The identity may also lack the named port that a rule or a guard closes.
	policies[0].Specs[0].Isolates = [2]bool{}
	c.From, c.To = c.To, c.From
	if v := policy.Decide(policies[:1], policy.Ingress, &c); v.Allowed {
		t.Errorf("a policy that isolates nothing leaves the pod open: %+v", v)
	}
}

func TestCrowdedPodKeepsWhatPoliciesUse(t *testing.T) {
	pod := newPod("shop", "node1", map[string]string{policy.OmittedLabel: "forged"})
	pod.Namespace = "web"
	pod.Spec.ServiceAccountName = "teller"
	pod.Spec.Containers[0].Ports = []corev1.ContainerPort{{Name: "api", ContainerPort: 80}, {Name: "spare", ContainerPort: 81}}
	for i := range identity.MaxLabels - 1 {
		pod.Labels[fmt.Sprintf("label-%02d", i)] = "x"
	}

	got, err := podLabels(pod, map[string]bool{"label-62": true, identity.PortLabels + "api": true})
	if err != nil {
		t.Fatal(err)
	}
	for key, want := range map[string]string{
		policy.ServiceAccountLabel: "teller", identity.PortLabels + "api": "TCP-80", "label-62": "x", "label-58": "x",
		policy.OmittedLabel: policy.ListOmitted([]string{"label-59", "label-60", "label-61"}),
	} {
		if got[key] != want {
			t.Errorf("%s is %q, want %q", key, got[key], want)
		}
	}
}

// testRefused runs a source without permissions.
func testRefused(t *testing.T, api *apitest.Server) {
	h := newHarness(t, api, api.Kubeconfig(t, apitest.GuestToken)).run()
	deadline := time.After(waitTimeout)
	for {
		problems := strings.Join(h.Problems().Messages(), "\n")
		if h.Status().Connected && strings.Contains(problems, "services cannot be read") &&
			strings.Contains(problems, "forbidden") {
			break
		}
		select {
		case <-deadline:
			t.Fatalf("%+v, problems: %s", h.Status(), problems)
		case <-time.After(10 * time.Millisecond): // the status can only be polled
		}
	}
	if h.Status().Synced || strings.Contains(h.Status().LastError, apitest.GuestToken) {
		t.Errorf("%+v", h.Status())
	}
}

func TestHostPortsOfAStartingPod(t *testing.T) {
	pod := newPod("shop", "node1", nil)
	pod.Spec.InitContainers = []corev1.Container{{Ports: []corev1.ContainerPort{{ContainerPort: 81, HostPort: 81}}}}
	pod.Spec.Containers[0].Ports = []corev1.ContainerPort{{ContainerPort: 80, HostPort: 80}}
	report := func(s *Source, phase corev1.PodPhase) ([]RunningPod, <-chan struct{}) {
		pod.Status.Phase = phase
		if err := s.pods.put(nil, pod.DeepCopy()); err != nil {
			t.Fatal(err)
		}
		return s.HostPortPods()
	}

	if got, _ := report(newSource(k8s.Config{}), corev1.PodPending); len(got) != 0 {
		t.Errorf("without Cilium, a pod without an IP has host ports: %+v", got)
	}

	s := newSource(k8s.Config{Cilium: true})
	got, changed := report(s, corev1.PodPending)
	if len(got) != 1 || len(got[0].HostPorts) != 2 {
		t.Errorf("beside Cilium, got %+v, want the pod with both ports", got)
	}
	if got, _ := report(s, corev1.PodFailed); len(got) != 0 || !wait.IsClosed(changed) {
		t.Errorf("after the pod has failed, %+v remain; notified: %t", got, wait.IsClosed(changed))
	}
}
