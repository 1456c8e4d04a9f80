package install

import (
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"

	"causeway/internal/dev/testenv"
	"causeway/internal/helmvalues"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// releaseTest plays Helm and the setup Job against a control plane without nodes.
type releaseTest struct {
	*testing.T
	admin *testClient
	// job has only the permissions that the chart grants.
	job *Cluster
}

func newReleaseTest(t *testing.T) *releaseTest {
	cp := startControlPlane(t)
	r := &releaseTest{T: t}
	var err error
	r.admin, err = openTest(cp.admin)
	r.must(nil, err)
	cfg := rest.CopyConfig(cp.admin)
	cfg.Impersonate.UserName = "system:serviceaccount:" + DefaultNamespace + ":" + setupName
	r.job, err = Open(cfg)
	r.must(nil, err)
	prepareCluster(t, r.admin)
	r.must(kube.Create(t.Context(), r.admin.api, chart.NamespaceObject(DefaultNamespace)))
	return r
}

func (r *releaseTest) must(_ any, err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// apply applies either the hooks or the other objects, and returns the Job's values.
func (r *releaseTest) apply(o options.Options, values string, hooks bool) string {
	r.Helper()
	objects, err := renderWith(r.T, o, values)
	r.must(nil, err)
	for _, name := range slices.Sorted(maps.Keys(objects)) {
		e := kube.Entry{Unstructured: &unstructured.Unstructured{Object: objects[name].(map[string]any)}}
		if (e.GetAnnotations()["helm.sh/hook"] != "") != hooks {
			continue
		}
		r.must(r.admin.api.Resource(e).Apply(r.Context(), e.GetName(), e.Unstructured, metav1.ApplyOptions{
			FieldManager: "helm", Force: true,
		}))
	}
	return jobValues(objects, o.Namespace)
}

// setup runs the setup Job, which retries until its permissions are in effect.
func (r *releaseTest) setup(o options.Options, values string) (steps stepLog, err error) {
	r.Helper()
	restore := helmvalues.WordForChart()
	defer restore()

	p := Preparation{
		Namespace: o.Namespace, ClusterName: o.ClusterName, Authority: true, Release: "causeway",
		Values: r.apply(o, values, true),
	}
	testenv.Within(r.T, time.Minute, "the setup Job ends", func() bool {
		steps = nil
		if err = r.job.Prepare(r.Context(), p, func(s progress.Step) { steps = append(steps, s) }); err != nil {
			r.Log(err)
		}
		return err == nil || errors.Is(err, ErrRejected)
	})
	return steps, err
}

func (r *releaseTest) upgrade(o options.Options, values string) {
	r.Helper()
	r.must(r.setup(o, values))
	r.apply(o, values, false)
}

var anyFlag = regexp.MustCompile(` --[a-z-]+`)

func (r *releaseTest) rejects(o options.Options, values, want string) {
	r.Helper()
	steps, err := r.setup(o, values)
	if err == nil || !strings.Contains(err.Error(), want) {
		r.Fatalf("%s: got %v, want %q", values, err, want)
	}
	if flag := anyFlag.FindString(strings.ReplaceAll(err.Error(), "uninstall --purge", "")); flag != "" {
		r.Errorf("%s: the error names the flag%s: %v", values, flag, err)
	}
	if slices.ContainsFunc(steps, func(s progress.Step) bool { return s.Did != progress.Detected && s.Did != progress.Warning }) {
		r.Errorf("%s: rejected after %v", values, steps)
	}
}

func (r *releaseTest) detected() string {
	r.Helper()
	stored, err := kube.Get[corev1.ConfigMap](r.Context(), r.admin.api, DefaultNamespace, OptionsName)
	r.must(nil, err)
	return strings.Join(strings.Fields(stored.Data[detectedKey]), " ")
}

// startMembers plays the kubelets of etcd's pods, once they have the StatefulSet's
// template. The others keep their state.
func (r *releaseTest) startMembers(ready bool, members ...int) {
	r.Helper()
	// The chart leaves the replicas to Causeway's controller, which does not run here.
	r.must(nil, kube.Patch(r.Context(), r.admin.api,
		&appsv1.StatefulSet{Namespace: DefaultNamespace, Name: StoreName},
		map[string]any{"spec": map[string]any{"replicas": 3}}))
	pods := r.admin.CoreV1().Pods(DefaultNamespace)
	for _, i := range members {
		testenv.Within(r.T, time.Minute, plan.PodName(i)+" is up to date", func() bool {
			set, err := r.admin.AppsV1().StatefulSets(DefaultNamespace).Get(r.Context(), StoreName, metav1.GetOptions{})
			r.must(nil, err)
			pod, err := pods.Get(r.Context(), plan.PodName(i), metav1.GetOptions{})
			if err != nil || set.Status.ObservedGeneration != set.Generation ||
				pod.Labels[appsv1.StatefulSetRevisionLabel] != set.Status.UpdateRevision {
				return false
			}
			pod.Status.Phase = corev1.PodRunning
			pod.Status.Conditions = nil
			if ready {
				pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
			}
			_, err = pods.UpdateStatus(r.Context(), pod, metav1.UpdateOptions{})
			return err == nil
		})
	}
}

// recordVoters plays the controller, which records the members that have joined.
func (r *releaseTest) recordVoters() {
	r.Helper()
	store, err := etcdstore.Keeper(r.admin.api, DefaultNamespace).Survey(r.Context())
	r.must(nil, err)
	state := store.Record.State
	for i := range state.Slots {
		state.Slots[i].Role = plan.Voter
	}
	r.must(nil, kube.Patch(r.Context(), r.admin.api,
		&corev1.ConfigMap{Namespace: DefaultNamespace, Name: etcdkeeper.StateName},
		map[string]any{"data": map[string]string{"state.json": jsontree.Text(state)}}))
}

// addCalico makes the cluster look like one with Calico's VXLAN, without pod CIDRs.
func (r *releaseTest) addCalico() {
	r.must(nil, kube.Patch(r.Context(), r.admin.api, &corev1.Node{Name: "node1"},
		map[string]any{"metadata": map[string]any{
			"annotations": map[string]string{"projectcalico.org/IPv4VXLANTunnelAddr": "10.2.0.1"},
		}}))
	runningPod(r.T, r.admin, "web", "node1", false)
}

func TestSetupDetectsAndRejects(t *testing.T) {
	testenv.Release(t, testenv.Install)
	r := newReleaseTest(t)
	r.addCalico()
	o := sample.Minimal()
	o.Mode = options.ModeChained
	o.Encryption = ""
	o.PodCIDRs = nil
	o.ServiceCIDRs = nil
	const autoRouting = "routeByAddress: ''\n"
	r.rejects(o, autoRouting+"mode: cni\npodCIDRs: [10.1.0.0/16]", "set mode=chained")
	r.rejects(o, autoRouting+"vxlanPort: 4789", "such as vxlanPort=4799")
	r.rejects(o, "podCIDRs: [10.1.0.0/16]", "routeByAddress=true")

	// As kubectl does, create the other objects first.
	r.apply(o, autoRouting, false)
	r.must(r.setup(o, autoRouting))
	// Without an IPPool, the pod CIDRs are unknown.
	want := "cluster: chained: true name: east routeByAddress: true " +
		"serviceCIDRs: - 10.96.0.0/16 node: vxlanPort: 4799"
	if got := r.detected(); got != want {
		t.Errorf("detected %q, want %q", got, want)
	}
	if _, err := r.admin.Installed(t.Context(), o.Namespace); !errors.Is(err, ErrHelmRelease) {
		t.Errorf("to the CLI: %v", err)
	}
	r.startMembers(true, 0, 1, 2)
	r.recordVoters()
	for values, want := range map[string]string{
		autoRouting + "clusterName: west":                        "clusterName: cannot change",
		autoRouting + "clusterID: 7":                             "clusterID: cannot change",
		autoRouting + "mode: cni":                                "mode: cannot change",
		"routeByAddress: false":                                  "routeByAddress: cannot change",
		autoRouting + "ports: {etcdPeer: 9000}":                  "ports.etcdPeer: cannot change",
		autoRouting + "setup: {check: false}\nclusterName: west": "clusterName: cannot change",
	} {
		r.rejects(o, values, want)
	}

	// An explicit value does not replace the detected one, to which a rollback returns.
	// CIDRs that were never detected keep their last value.
	want = strings.Replace(want, "routeByAddress", "podCIDRs: - 10.0.0.0/12 routeByAddress", 1)
	r.upgrade(o, autoRouting+"vxlanPort: 4800\npodCIDRs: [10.0.0.0/12]")
	r.upgrade(o, autoRouting)
	if got := r.detected(); got != want {
		t.Errorf("detected %q after a rollback, want %q", got, want)
	}

	// An upgrade breaks the first member that it replaces.
	const tooBig = autoRouting + "etcd: {token: 0123456789abcdef, resources: {requests: {cpu: 999}}}"
	r.upgrade(o, tooBig)
	r.startMembers(false, 2)
	r.rejects(o, autoRouting+"image: example.com/causeway:v2", "quorum")
	r.must(r.setup(o, tooBig)) // kubectl has applied it already.
	r.upgrade(o, autoRouting)
	r.startMembers(false, 2)
	r.must(r.setup(o, autoRouting+"image: example.com/causeway:v2\nsetup: {check: false}"))
}

// After the loss of its namespace, Causeway's pods are not another plugin's.
func TestSetupRecognizesPodsOfALostInstallation(t *testing.T) {
	testenv.Release(t, testenv.Install)
	r := newReleaseTest(t)
	r.upgrade(sample.Minimal(), "")

	crd, err := r.admin.api.Resource(crds.Peering()).Get(t.Context(), crds.Peering().GetName(), metav1.GetOptions{})
	r.must(nil, err)
	runningPod(t, r.admin, "web", "node1", false)
	reinstall := options.Options{Namespace: DefaultNamespace, Release: "causeway", Mode: options.ModeCNI}
	for offset, ours := range map[time.Duration]bool{time.Minute: true, -time.Minute: false} {
		pod, err := r.admin.CoreV1().Pods("default").Get(t.Context(), "web", metav1.GetOptions{})
		r.must(nil, err)
		pod.Status.Conditions = []corev1.PodCondition{{
			Type: corev1.PodReadyToStartContainers, Status: corev1.ConditionTrue,
			LastTransitionTime: metav1.NewTime(crd.GetCreationTimestamp().Add(offset)),
		}}
		r.must(r.admin.CoreV1().Pods("default").UpdateStatus(t.Context(), pod, metav1.UpdateOptions{}))
		if err := r.admin.preflight.Of(nil).CheckNetwork(t.Context(), reinstall); (err == nil) != ours {
			t.Errorf("with a pod that started %v after the installation: %v", offset, err)
		}
	}
}

func TestSetupDetectsAPortThatValuesNoLongerSet(t *testing.T) {
	testenv.Release(t, testenv.Install)
	r := newReleaseTest(t)
	r.addCalico()
	o := sample.Minimal()
	o.Mode = options.ModeChained
	o.Encryption = ""
	o.PodCIDRs = nil
	o.ServiceCIDRs = nil
	const autoRouting = "routeByAddress: ''\n"
	r.upgrade(o, autoRouting+"vxlanPort: 4789\nsetup: {check: false}")
	r.upgrade(o, autoRouting)
	if got := r.detected(); !strings.Contains(got, "vxlanPort: 4799") {
		t.Errorf("detected %q, want a free port", got)
	}
}
