package install

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/internal/dev/testenv"
	"causeway/k8s/boot"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/newnodes"
	"causeway/k8s/objects"
)

func TestOwnPodsTolerateStartupTaints(t *testing.T) {
	o := sample.Minimal()
	check, err := chart.ImageCheckPod(o)
	if err != nil {
		t.Fatal(err)
	}

	for name, tolerations := range map[string][]corev1.Toleration{
		"etcd": podOf(t, o, naming.StoreComponent).Spec.Tolerations, "controller": podOf(t, o, naming.ControllerComponent).Spec.Tolerations,
		"Jobs": check.Spec.Tolerations,
	} {
		for _, key := range []string{boot.TaintNotReady, boot.TaintNotReadyAutoscaler, boot.TaintCiliumNotReady} {
			node := &corev1.Node{Spec: corev1.NodeSpec{Taints: []corev1.Taint{{Key: key, Effect: corev1.TaintEffectNoExecute}}}}
			if _, left := (options.Workload{Tolerations: tolerations}).Admits(node); len(left) > 0 {
				t.Errorf("%s: %v is not tolerated", name, left)
			}
		}
	}
}

// kubectl apply would run the hook at once.
func TestPlainTemplateHasNoUninstallHook(t *testing.T) {
	for name := range render(t, sample.Minimal()) {
		if strings.Contains(name, "causeway-uninstall") || strings.Contains(name, "causeway-test") {
			t.Errorf("it has %s", name)
		}
	}
}

func TestAgentRemovesOnlyItsOwnStartupTaint(t *testing.T) {
	testenv.Release(t, testenv.Install)
	cp, c := installed(t)
	ctx := t.Context()
	taint := func(key string) corev1.Taint { return corev1.Taint{Key: key, Effect: corev1.TaintEffectNoSchedule} }
	for _, name := range []string{"own", "other"} {
		node := &corev1.Node{Name: name, Labels: map[string]string{"a": "b"}}
		node.Spec.Taints = []corev1.Taint{taint("dedicated"), taint(boot.TaintNotReady), taint(boot.TaintCiliumNotReady)}
		if _, err := c.CoreV1().Nodes().Create(ctx, node, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	cfg := cp.as(agentUser)
	cfg.Impersonate.Extra = map[string][]string{"authentication.kubernetes.io/node-name": {"own"}}
	agent, err := openTest(cfg)
	if err != nil {
		t.Fatal(err)
	}
	patch := func(as *testClient, node, operations string) error {
		_, err := as.CoreV1().Nodes().Patch(ctx, node, types.JSONPatchType, []byte("["+operations+"]"),
			metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
		return err
	}
	const untaint = `{"op":"remove","path":"/spec/taints/1"}`
	testenv.Within(t, 2*time.Minute, "the policy is enforced", func() bool {
		err := patch(agent, "other", untaint)
		return err != nil && strings.Contains(err.Error(), "only its own Node")
	})
	if err := patch(agent, "own", untaint); err != nil {
		t.Error(err)
	}
	for _, operations := range []string{
		`{"op":"remove","path":"/spec/taints/0"}`,
		`{"op":"remove","path":"/spec/taints"}`,
		`{"op":"add","path":"/spec/taints/0","value":{"key":"x","effect":"NoExecute"}}`,
		`{"op":"add","path":"/spec/unschedulable","value":true}`,
		`{"op":"add","path":"/metadata/labels/a","value":"c"}`,
		`{"op":"remove","path":"/metadata/labels"}`,
		`{"op":"add","path":"/metadata/annotations","value":{"a":"b"}}`,
		`{"op":"add","path":"/metadata/finalizers","value":["a.test/b"]}`,
	} {
		if err := patch(agent, "own", operations); err == nil || !strings.Contains(err.Error(), "a Causeway agent may") {
			t.Errorf("%s: %v", operations, err)
		}
	}
	unbound, err := openTest(cp.as(agentUser))
	if err != nil || patch(unbound, "own", untaint) == nil {
		t.Errorf("a token without a node changed one (%v)", err)
	}

	t.Run("NetworkUnavailable", func(t *testing.T) { testNetworkCondition(t, c, agent) })
}

// testNewNodes runs the controller's part under the installed RBAC rules and admission
// policy. The agents select the label agent=yes.
func testNewNodes(t *testing.T, cp *controlPlane, c *testClient) {
	ctx := t.Context()
	nodes := c.CoreV1().Nodes()
	create := func(name, os, agent string) {
		t.Helper()
		node := &corev1.Node{
			Name: name, Labels: map[string]string{corev1.LabelOSStable: os, "agent": agent}}
		node.Spec.Taints = []corev1.Taint{{Key: "dedicated", Effect: corev1.TaintEffectNoSchedule}}
		if _, err := nodes.Create(ctx, node, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	tainted := func(name string) bool {
		t.Helper()
		node, err := nodes.Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return slices.Contains(node.Spec.Taints, newnodes.Taint)
	}

	cfg := cp.as("system:serviceaccount:" + DefaultNamespace + ":" + ControllerName)
	tainter, err := newnodes.New(cfg, DefaultNamespace, slog.New(slog.NewTextHandler(t.Output(), nil)))
	if err != nil {
		t.Fatal(err)
	}
	controller, err := openTest(cfg)
	if err != nil {
		t.Fatal(err)
	}
	patch := func(operations string) error {
		_, err := controller.CoreV1().Nodes().Patch(ctx, "unselected", types.JSONPatchType, []byte("["+operations+"]"),
			metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
		return err
	}

	create("unselected", "linux", "no")
	create("windows", "windows", "yes")
	for _, operations := range []string{
		`{"op":"remove","path":"/spec/taints/0"}`,
		`{"op":"add","path":"/spec/taints/0","value":{"key":"x","effect":"NoSchedule"}}`,
		`{"op":"add","path":"/spec/taints/0","value":{"key":"` + newnodes.Taint.Key + `","value":"new-node","effect":"NoExecute"}}`,
		`{"op":"add","path":"/spec/unschedulable","value":true}`,
		`{"op":"add","path":"/metadata/labels/a","value":"c"}`,
	} {
		testenv.Within(t, 2*time.Minute, "the policy rejects "+operations, func() bool {
			err := patch(operations)
			return err != nil && strings.Contains(err.Error(), "Causeway's controller may")
		})
	}

	running, stop := context.WithCancel(ctx)
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer stop()
	tasks.Go(func() { tainter.Run(running) })

	create("new", "linux", "yes")
	testenv.Within(t, 2*time.Minute, "the new node is tainted", func() bool { return tainted("new") })
	if tainted("unselected") || tainted("windows") {
		t.Error("a node without an agent is tainted")
	}

	// This control plane has no scheduler, and the DaemonSet's controller follows only bound pods.
	pods := c.CoreV1().Pods(DefaultNamespace)
	bind := func(node string) (pod string) {
		t.Helper()
		testenv.Within(t, 2*time.Minute, "the node "+node+" gets an agent", func() bool {
			agents, err := pods.List(ctx, metav1.ListOptions{LabelSelector: objects.AgentLabels, FieldSelector: "spec.nodeName="})
			if err != nil || len(agents.Items) != 1 {
				return false
			}
			pod = agents.Items[0].Name
			binding := &corev1.Binding{
				Name: pod, Target: corev1.ObjectReference{Kind: "Node", Name: node},
			}
			return pods.Bind(ctx, binding, metav1.CreateOptions{}) == nil
		})
		return pod
	}
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	bind("new")
	must(nodes.Patch(ctx, "new", types.MergePatchType, []byte(`{"metadata":{"labels":{"agent":"no"}}}`), metav1.PatchOptions{}))
	testenv.Within(t, 100*time.Second, "the taint goes with the agent", func() bool { return !tainted("new") })

	t.Log("agents may not remove the taint, as before Kubernetes 1.30")
	must(nil, c.RbacV1().ClusterRoleBindings().Delete(ctx, newnodes.AgentBinding, metav1.DeleteOptions{}))
	create("old", "linux", "yes")
	testenv.Within(t, 2*time.Minute, "the node is tainted", func() bool { return tainted("old") })
	ready := []byte(`{"status":{"containerStatuses":[{"name":"` + AgentContainer + `","ready":true,"state":{"running":{}}}]}}`)
	must(pods.Patch(ctx, bind("old"), types.MergePatchType, ready, metav1.PatchOptions{}, "status"))
	testenv.Within(t, 100*time.Second, "the controller removes the taint", func() bool { return !tainted("old") })

	t.Log("the API server rejects the agent's pod, which the taint must not wait for")
	rejected := []byte(`{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null},` +
		`"template":{"spec":{"priorityClassName":"missing"}}}}`)
	must(c.AppsV1().DaemonSets(DefaultNamespace).Patch(ctx, AgentName, types.MergePatchType, rejected, metav1.PatchOptions{}))
	create("podless", "linux", "yes")
	testenv.Within(t, 2*time.Minute, "the node is tainted", func() bool { return tainted("podless") })

	t.Log("a rollback whose pods do not become ready in time")
	stop()
	tasks.Wait()
	o := sample.Minimal()
	o.Mode = options.ModeChained
	o.Namespace = DefaultNamespace
	short, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if err := c.FinishRollback(short, o, func(progress.Step) {}); err == nil {
		t.Error("the rollback has finished without ready pods")
	}
	node, err := nodes.Get(ctx, "podless", metav1.GetOptions{})
	must(node, err)
	if tainted("podless") || !slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == "dedicated" }) {
		t.Errorf("the rollback has left the taints %v", node.Spec.Taints)
	}
}
