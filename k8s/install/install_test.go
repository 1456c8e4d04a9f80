package install

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/install/rbac"
)

// stepLog records the reported steps.
type stepLog []progress.Step

func (d stepLog) all(t *testing.T, want string) {
	t.Helper()
	if len(d) == 0 {
		t.Error("nothing was reported")
	}
	for _, s := range d {
		if s.Did != want {
			t.Errorf("%s: %s, want %s", s.Object, s.Did, want)
		}
	}
}

func (d stepLog) of(what string) string {
	for _, s := range d {
		if s.Object == what {
			return s.Did
		}
	}
	return ""
}

func TestOnARealAPIServer(t *testing.T) {
	testenv.Release(t, testenv.Install)
	cp := startControlPlane(t)
	// This only guards against a hang. The subtests take over five minutes on a
	// busy machine.
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
	defer cancel()
	c, err := openTest(cp.admin)
	if err != nil {
		t.Fatal(err)
	}
	o := sample.Minimal()
	install := func(o options.Options, s Settings) (steps stepLog, err error) {
		t.Helper()
		s.Report = func(s progress.Step) { steps = append(steps, s) }
		err = c.Install(ctx, o, s)
		return steps, err
	}
	must := func(steps stepLog, err error) stepLog {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return steps
	}

	t.Run("what is missing is said before", func(t *testing.T) {
		err := c.CheckCluster(ctx, o)
		for _, want := range []string{"--etcd-members", "--etcd-storage-class"} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
		prepareCluster(t, c)
		if err := c.CheckCluster(ctx, o); err != nil {
			t.Error(err)
		}
		if err := etcdstore.Place(ctx, c.api, &o); err != nil ||
			!slices.Equal(o.Etcd.Nodes, []string{"host1", "host2", "host3"}) {
			t.Errorf("the store is on %v, %v", o.Etcd.Nodes, err)
		}
		if err := c.CheckCluster(ctx, o); err != nil {
			t.Error(err)
		}
		user := rest.CopyConfig(cp.admin)
		user.BearerToken = cp.userToken
		nobody, err := openTest(user)
		if err != nil {
			t.Fatal(err)
		}
		if err := nobody.CheckCluster(ctx, o); err == nil || !strings.Contains(err.Error(), "you are not allowed to") ||
			!strings.Contains(err.Error(), "patch daemonsets") {
			t.Errorf("a user who may nothing: %v", err)
		}
	})
	t.Run("ranges are detected", func(t *testing.T) {
		got := options.Options{Mode: options.ModeChained}
		if err := c.Detect(ctx, &got); err != nil || len(got.ServiceCIDRs) != 1 ||
			got.ServiceCIDRs[0] != o.ServiceCIDRs[0] || len(got.PodCIDRs) != 0 {
			t.Errorf("got %v, %v", got, err)
		}
		kubeadm := &corev1.ConfigMap{
			Name: "kubeadm-config", Namespace: "kube-system",
			Data: map[string]string{
				"ClusterConfiguration": "kind: ClusterConfiguration\nnetworking:\n  podSubnet: 10.1.0.0/16,fd00:1::/48\n  serviceSubnet: 10.9.0.0/16\n",
			},
		}
		if _, err := c.CoreV1().ConfigMaps("kube-system").Create(ctx, kubeadm, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		got = options.Options{Mode: options.ModeChained}
		if err := c.Detect(ctx, &got); err != nil || len(got.PodCIDRs) != 2 ||
			got.ServiceCIDRs[0] != o.ServiceCIDRs[0] {
			t.Errorf("got %v, %v", got, err)
		}
		if err := c.Detect(ctx, &options.Options{Mode: options.ModeCNI}); err == nil || !strings.Contains(err.Error(), "--api-server") {
			t.Errorf("an API server on the loopback: %v", err)
		}
	})
	t.Run("addresses that are not the nodes' are refused before", func(t *testing.T) {
		node, err := c.CoreV1().Nodes().Create(ctx, &corev1.Node{
			Name: "own-addresses",
			Spec: corev1.NodeSpec{PodCIDR: "10.1.9.0/24", PodCIDRs: []string{"10.1.9.0/24"}},
		}, metav1.CreateOptions{})
		if err != nil {
			t.Fatal(err)
		}
		pods := c.CoreV1().Pods("default")
		pod, err := pods.Create(ctx, &corev1.Pod{
			Name: "web",
			Spec: corev1.PodSpec{NodeName: node.Name, Containers: []corev1.Container{{Name: "web", Image: "none"}}},
		}, metav1.CreateOptions{})
		if err != nil {
			t.Fatal(err)
		}
		chained := o
		chained.Mode = options.ModeChained
		chained.APIServer = options.APIServer{}
		check := func(address, want string) {
			t.Helper()
			pod.Status.Phase = corev1.PodRunning
			pod.Status.PodIP = address
			pod.Status.PodIPs = []corev1.PodIP{{IP: address}}
			if pod, err = pods.UpdateStatus(ctx, pod, metav1.UpdateOptions{}); err != nil {
				t.Fatal(err)
			}
			if err := c.CheckCluster(ctx, chained); (want == "" && err != nil) ||
				(want != "" && (err == nil || !strings.Contains(err.Error(), want))) {
				t.Errorf("a pod with the address %s: %v, want %q", address, err, want)
			}
		}
		check("10.1.9.7", "")
		check("192.168.3.7", "pod default/web has the address 192.168.3.7, which is outside the pod CIDRs of its node own-addresses (10.1.9.0/24)")
		now := metav1.DeleteOptions{GracePeriodSeconds: new(int64)}
		if err := errors.Join(pods.Delete(ctx, "web", now),
			c.CoreV1().Nodes().Delete(ctx, node.Name, now)); err != nil {
			t.Fatal(err)
		}
	})
	t.Run("a cluster that has a network is not taken over", func(t *testing.T) { testTakeover(t, c, o) })
	t.Run("a dry run changes nothing", func(t *testing.T) {
		must(install(o, Settings{DryRun: true})).all(t, progress.Created)
		if _, err := c.Installed(ctx, o.Namespace); !errors.Is(err, ErrNotInstalled) {
			t.Errorf("after a dry run: %v", err)
		}
	})
	t.Run("once, and again", func(t *testing.T) {
		must(install(o, Settings{})).all(t, progress.Created)
		testenv.Within(t, 2*time.Minute, "each member's claim has the volume on its node", func() bool {
			claims, err := c.CoreV1().PersistentVolumeClaims(o.Namespace).List(ctx, metav1.ListOptions{})
			return err == nil && len(claims.Items) == 3 &&
				!slices.ContainsFunc(claims.Items, func(claim corev1.PersistentVolumeClaim) bool {
					return claim.Status.Phase != corev1.ClaimBound || "data-"+claim.Spec.VolumeName != claim.Name
				})
		})
		must(install(o, Settings{})).all(t, progress.Unchanged)
		must(install(o, Settings{DryRun: true})).all(t, progress.Unchanged)
		if got, err := c.Installed(ctx, o.Namespace); err != nil || jsontree.Text(got) != jsontree.Text(&o) {
			t.Errorf("options are %+v, %v", got, err)
		}
	})
	t.Run("the controllers make pods of it", func(t *testing.T) {
		testenv.Within(t, 2*time.Minute, "the store's three pods", func() bool {
			pods, err := c.CoreV1().Pods(o.Namespace).List(ctx, metav1.ListOptions{
				LabelSelector: naming.LabelComponent + "=" + naming.StoreComponent,
			})
			return err == nil && len(pods.Items) == 3
		})
		testenv.Within(t, 2*time.Minute, "an agent a node", func() bool {
			pods, err := c.CoreV1().Pods(o.Namespace).List(ctx, metav1.ListOptions{
				LabelSelector: naming.LabelComponent + "=" + naming.AgentComponent,
			})
			return err == nil && len(pods.Items) == 3
		})
	})
	t.Run("why there are no pods is said", func(t *testing.T) { testNoPods(t, c, o) })
	t.Run("agents may what they do", func(t *testing.T) { checkRights(t, c, cp.admin, o.Namespace) })
	t.Run("people ask agents through the API server", func(t *testing.T) { checkRelay(t, c, cp, o.Namespace) })
	t.Run("an upgrade changes what it must, and keeps the authority", func(t *testing.T) {
		secret := func() string {
			s, err := c.CoreV1().Secrets(o.Namespace).Get(ctx, AuthorityName, metav1.GetOptions{})
			if err != nil {
				t.Fatal(err)
			}
			return string(s.Data[naming.AuthorityKey])
		}
		before := secret()
		o.Image = "causeway/clustermesh:next"
		steps := must(install(o, Settings{}))
		for what, want := range map[string]string{
			"DaemonSet causeway-system/causeway-agent": progress.Configured, "StatefulSet causeway-system/causeway-etcd": progress.Configured,
			"ConfigMap causeway-system/causeway-agent": progress.Unchanged, "ClusterRole causeway-agent": progress.Unchanged,
		} {
			if got := steps.of(what); got != want {
				t.Errorf("%s: %s, want %s", what, got, want)
			}
		}
		if before != secret() {
			t.Error("the authority was replaced")
		}
		// Agents read their configuration when they start.
		o.Encryption = "off"
		if got := must(install(o, Settings{})).of("DaemonSet causeway-system/causeway-agent"); got != progress.Configured {
			t.Errorf("the configuration has changed, and agents' pods are %s", got)
		}
		other := o
		other.ClusterName = "north"
		other.Etcd.StorageSize = "3Gi"
		if _, err := install(other, Settings{}); err == nil || !strings.Contains(err.Error(), "--cluster-name") {
			t.Errorf("another name: %v", err)
		}
	})
	t.Run("a member moves to another node", func(t *testing.T) { testMove(t, c, o) })
	t.Run("NetworkPolicies are warned of", func(t *testing.T) {
		policy := kube.OfKind("networking.k8s.io/v1", "NetworkPolicy")
		policy.SetNamespace("default")
		policy.SetName("closed")
		before := c.PolicyWarning(ctx)
		if _, err := c.api.Resource(policy).Create(ctx, policy.Unstructured, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		if after := c.PolicyWarning(ctx); before != "" || !strings.Contains(after, "default/closed") {
			t.Errorf("without one: %q; with one: %q", before, after)
		}
	})
	t.Run("fields of others are not taken by the way", func(t *testing.T) {
		patch, _ := json.Marshal(map[string]any{"rules": []rbacv1.PolicyRule{{
			APIGroups: []string{""}, Resources: []string{"pods"}, Verbs: []string{"get"},
		}}})
		if _, err := c.RbacV1().ClusterRoles().Patch(ctx, AgentName, types.MergePatchType, patch,
			metav1.PatchOptions{FieldManager: "somebody"}); err != nil {
			t.Fatal(err)
		}
		o := o
		o.Image = "causeway/clustermesh:later"
		steps, err := install(o, Settings{})
		if err == nil || !strings.Contains(err.Error(), `"somebody"`) ||
			!strings.Contains(err.Error(), "--force-conflicts") || len(steps) != 0 {
			t.Errorf("conflict: %v after %v", err, steps)
		}
		if got := must(install(o, Settings{ForceConflicts: true})).of("ClusterRole causeway-agent"); got != progress.Configured {
			t.Errorf("forced: %s", got)
		}
	})
	t.Run("uninstalled, and installed again as the same cluster", func(t *testing.T) {
		var steps stepLog
		report := func(s progress.Step) { steps = append(steps, s) }
		if err := c.Uninstall(ctx, o.Namespace, false, report); err != nil {
			t.Fatal(err)
		}
		for what, want := range map[string]string{
			"DaemonSet causeway-system/causeway-agent": progress.Deleted, "ClusterRole causeway-agent": progress.Deleted, "Service causeway-system/causeway-etcd": progress.Deleted,
			"CustomResourceDefinition serviceexports.multicluster.x-k8s.io": progress.Left, "Secret causeway-system/causeway-authority": progress.Left, "PersistentVolumeClaim causeway-system/data-causeway-etcd-0": progress.Left, "PersistentVolume causeway-etcd-0": progress.Left, "Namespace causeway-system": progress.Left,
		} {
			if got := steps.of(what); got != want {
				t.Errorf("%s: %s, want %s", what, got, want)
			}
		}
		again := must(install(o, Settings{}))
		if again.of("Secret causeway-system/causeway-authority") != progress.Unchanged ||
			again.of("DaemonSet causeway-system/causeway-agent") != progress.Created {
			t.Errorf("again: %v", again)
		}
	})
	t.Run("purged, nothing is left but what others have installed too", func(t *testing.T) {
		const exports, imports = "serviceexports.multicluster.x-k8s.io", "serviceimports.multicluster.x-k8s.io"
		definitions := c.api.Dynamic.Resource(schema.GroupVersionResource{
			Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions",
		})
		patch := []byte(`{"metadata":{"labels":{"from":"somebody"}}}`)
		if _, err := definitions.Patch(ctx, imports, types.MergePatchType, patch,
			metav1.PatchOptions{FieldManager: "somebody"}); err != nil {
			t.Fatal(err)
		}
		if steps := must(install(o, Settings{})); steps.of("CustomResourceDefinition "+exports) != progress.Unchanged ||
			steps.of("CustomResourceDefinition "+imports) != progress.Unchanged {
			t.Errorf("installed again: %v", steps)
		}
		if err := c.Uninstall(ctx, o.Namespace, true, func(progress.Step) {}); err != nil {
			t.Fatal(err)
		}
		if _, err := definitions.Get(ctx, exports, metav1.GetOptions{}); !apierrors.IsNotFound(err) {
			t.Errorf("%s: %v", exports, err)
		}
		if _, err := definitions.Get(ctx, imports, metav1.GetOptions{}); err != nil {
			t.Errorf("%s, which others have: %v", imports, err)
		}
		if volumes, err := c.CoreV1().PersistentVolumes().List(ctx, metav1.ListOptions{}); err != nil ||
			len(volumes.Items) != 0 {
			t.Errorf("volumes: %v, %v", volumes, err)
		}
		if _, err := c.CoreV1().Namespaces().Get(ctx, o.Namespace, metav1.GetOptions{}); !apierrors.IsNotFound(err) {
			t.Errorf("the namespace: %v", err)
		}
		testNotTakenFromItself(t, c, o)
		ours := metav1.ListOptions{LabelSelector: naming.LabelPartOf + "=causeway"}
		roles, err := c.RbacV1().ClusterRoles().List(ctx, ours)
		if err != nil || len(roles.Items) != 0 {
			t.Errorf("roles: %v, %v", roles, err)
		}
		bindings, err := c.RbacV1().ClusterRoleBindings().List(ctx, ours)
		if err != nil || len(bindings.Items) != 0 {
			t.Errorf("bindings: %v, %v", bindings, err)
		}
		if err := c.Uninstall(ctx, o.Namespace, true, func(progress.Step) {}); !errors.Is(err, ErrNotInstalled) {
			t.Errorf("again: %v", err)
		}
	})
}

// prepareCluster creates three nodes and a default StorageClass.
func prepareCluster(t *testing.T, c *testClient) {
	t.Helper()
	testenv.Within(t, 2*time.Minute, "pods may be made", func() bool {
		_, err := c.CoreV1().ServiceAccounts("default").Get(t.Context(), "default", metav1.GetOptions{})
		return err == nil
	})
	class := &storagev1.StorageClass{
		Name: "local", Annotations: map[string]string{etcdstore.AnnotationDefaultClass: "true"},
		Provisioner: "example.com/none",
	}
	if _, err := c.StorageV1().StorageClasses().Create(t.Context(), class, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	for _, n := range []string{"1", "2", "3"} {
		node := &corev1.Node{
			Name:   "node" + n,
			Labels: map[string]string{corev1.LabelOSStable: "linux", corev1.LabelHostname: "host" + n}}
		if _, err := c.CoreV1().Nodes().Create(t.Context(), node, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
}

// TestRulesAreTheLeast lists the permissions that an agent must never get, so
// that any extension needs a review here.
func TestRulesAreTheLeast(t *testing.T) {
	mirror := objectOf[rbacv1.ClusterRole](t, sample.Minimal(), "ClusterRole", mirrorRoleName)
	for _, rule := range rbac.Agent() {
		for _, generated := range mirror.Rules {
			if slices.Contains(rule.Resources, generated.Resources[0]) &&
				slices.ContainsFunc(rule.Verbs, func(verb string) bool { return slices.Contains(generated.Verbs, verb) }) {
				t.Errorf("agents may %v %v", rule.Verbs, rule.Resources)
			}
		}
		for _, never := range []string{"*", "secrets", "leases", "configmaps", "pods/exec", "serviceaccounts"} {
			if slices.Contains(slices.Concat(rule.APIGroups, rule.Resources, rule.Verbs), never) {
				t.Errorf("agents may %v %v", rule.Verbs, rule.Resources)
			}
		}
	}
}
