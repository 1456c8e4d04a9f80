package install

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/internal/preflight"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/nodecidrs"
)

// Three replicas allocate at once, with the installed permissions.
func TestNodeCIDRAllocation(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	cp := startControlPlane(t)
	o := sample.Minimal()
	var replicas sync.WaitGroup
	defer replicas.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c, err := openTest(cp.admin)
	check(err)
	create := func(as *testClient, name, cidr, manager string) error {
		_, err := as.CoreV1().Nodes().Create(ctx, &corev1.Node{
			// The API server tracks no field managers of an object that starts out empty.
			Name: name, Labels: map[string]string{corev1.LabelHostname: name},
			Spec:   corev1.NodeSpec{PodCIDR: cidr},
			Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "192.0.2.1"}}},
		}, metav1.CreateOptions{FieldManager: manager})
		return err
	}
	rejected := func(err error, want string) {
		t.Helper()
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	for i := range 10 {
		check(create(c, fmt.Sprint("n", i), "", ""))
	}
	o.PodCIDRs, _ = detect.ParsePrefixes([]string{"10.1.0.0/21"})
	rejected(c.CheckCluster(ctx, o), "enable --allocate-node-cidrs")
	o.NodeCIDRs.Allocate = true
	rejected(c.CheckCluster(ctx, o), "no free /24")
	o.NodeCIDRs.MaskSizeIPv4 = 26
	check(c.Install(ctx, o, Settings{Report: func(progress.Step) {}}))

	asController := cp.as("system:serviceaccount:" + o.Namespace + ":" + ControllerName)
	asKubelet := cp.as("system:node:n0")
	asKubelet.Impersonate.Groups = []string{"system:masters"} // Only the policy limits it.
	controller, err := openTest(asController)
	check(err)
	kubelet, err := openTest(asKubelet)
	check(err)
	patch := func(as *testClient, text string) error {
		_, err := as.CoreV1().Nodes().Patch(ctx, "n0", types.MergePatchType, []byte(text),
			metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
		return err
	}
	const label = `{"metadata":{"labels":{"a":"b"}}}`
	testenv.Within(t, 2*time.Minute, "the policy is enforced", func() bool {
		return strings.Contains(fmt.Sprint(patch(controller, label)), "may set only")
	})
	rejected(patch(controller, `{"spec":{"unschedulable":true}}`), "may set only")
	rejected(patch(kubelet, `{"spec":{"podCIDRs":["10.1.0.0/17"]}}`), "may not choose")
	rejected(create(kubelet, "greedy", "10.1.0.0/17", ""), "may not choose")

	for range 3 {
		client, err := nodecidrs.NewClient(asController, o.Namespace)
		check(err)
		log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
		replicas.Go(func() { nodecidrs.Allocator{Client: client, Pools: o.NodePools(), Log: log}.Run(ctx) })
	}
	for i := range 10 {
		check(create(kubelet, fmt.Sprint("m", i), "", ""))
	}
	var s podnetwork.Survey
	testenv.Within(t, 2*time.Minute, "every node has its own CIDR", func() bool {
		s, err = podnetwork.Take(ctx, c.api)
		check(err)
		distinct := map[string]bool{}
		for _, n := range s.Nodes {
			distinct[n.Spec.PodCIDR] = true
		}
		return len(distinct) == 20 && !distinct[""]
	})
	check(patch(kubelet, label))
	if got := detect.AllocatorWarnings(s, sample.Minimal()); len(got) != 1 {
		t.Errorf("turning allocation off warns %q", got)
	}

	agent, err := nodecidrs.NewClient(cp.as(agentUser), o.Namespace)
	check(err)
	reported := func(text string) {
		t.Helper()
		testenv.Within(t, 2*time.Minute, "agents report "+text, func() bool {
			problems, err := agent.Problems(ctx)
			return err == nil && strings.Contains(fmt.Sprint(problems), text)
		})
	}
	check(create(c, "theirs", "10.1.7.0/24", "kube-controller-manager"))
	check(create(c, "late", "", ""))
	reported("kube-controller-manager has allocated that of node theirs")
	_, err = c.CoreV1().Nodes().Patch(ctx, "theirs", types.MergePatchType, []byte(`{"metadata":{"managedFields":[{}]}}`),
		metav1.PatchOptions{})
	check(err)
	reported("[]")
	check(c.CoreV1().ConfigMaps(o.Namespace).Delete(ctx, nodecidrs.Name, metav1.DeleteOptions{}))
	reported("is missing")
}

func TestPlanNamesBothFlagsWithoutPodCIDRs(t *testing.T) {
	for spec, want := range map[string]bool{"{}": true, "{podCIDRs: [10.1.0.0/24]}": false} {
		c := clusterOf(t, map[string]string{
			"nodes": "[{metadata: {name: a}, spec: " + spec + ", status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}]",
			"pods":  "[]",
		})
		o := sample.Minimal()
		o.Mode = options.ModeCNI
		o.PodCIDRs = nil
		o.APIServer = options.ParseAPIServer("192.0.2.1:6443")

		_, err := c.Plan(t.Context(), nil, &o, options.Planning{})
		if errors.Is(err, preflight.ErrNoPodCIDRs) != want {
			t.Errorf("with the Node spec %s: %v", spec, err)
		}
	}
}
