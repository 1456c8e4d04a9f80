package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install"
	"causeway/testbed"
	"causeway/testbed/internal/releases"
)

// etcdWait allows for the controller's own delays, and for Kubernetes to delete the
// pods of a deleted node.
const etcdWait = 6 * time.Minute

// etcdBed is one cluster in cni mode, in which Helm installs Causeway.
type etcdBed struct {
	*kube
	helm *helm
	// base holds the values that every install needs.
	base string
}

func newEtcdBed(t *testing.T, major, nodes int) *etcdBed {
	t.Helper()
	testenv.Helm(t, major)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east"}, Nodes: nodes, Bare: true})
	api := k.kubectl("get", "endpointslices", "kubernetes", "-o", "jsonpath={.endpoints[0].addresses[0]}")
	b := &etcdBed{kube: k, helm: k.helm(major, "east"), base: fmt.Sprintf(
		"clusterName: east\npodCIDRs: [10.1.0.0/16, 'fd00:10:1::/48']\napiServer: {host: %q}\n", api)}
	t.Cleanup(func() {
		if t.Failed() {
			b.dump()
		}
	})
	return b
}

func (b *etcdBed) dump() {
	for _, args := range []string{
		"get pods,pvc,pv,pdb,nodes -o wide", "get configmap causeway-etcd-state -o jsonpath={.data}",
		"logs -l app.kubernetes.io/component=controller --prefix --tail=30",
		"logs -l app.kubernetes.io/component=store --prefix --tail=10 --ignore-errors",
	} {
		out, _ := b.try("", append([]string{"-n", install.DefaultNamespace}, strings.Fields(args)...)...)
		b.Logf("kubectl %s\n%s", args, out)
	}
}

func (b *etcdBed) in(args ...string) string {
	b.Helper()
	return b.kubectl(append([]string{"-n", install.DefaultNamespace}, args...)...)
}

// awaitMembers waits until etcd has exactly one ready pod on each of the nodes,
// and status reports no etcd problem.
func (b *etcdBed) awaitMembers(nodes ...string) {
	b.Helper()
	began := time.Now()
	b.within(etcdWait, "etcd on "+strings.Join(nodes, ", "), func() string {
		var want []string
		for _, node := range nodes {
			want = append(want, node+"=true")
		}
		got := strings.Fields(b.in("get", "pods", "-l", "app.kubernetes.io/component=store", "-o",
			"jsonpath={range .items[*]}{.spec.nodeName}={.status.containerStatuses[0].ready} {end}"))
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Sprint("its pods are ", got)
		}
		if out, _ := b.clustermesh("status", "--verbose", "--context", "east", "--node", nodes[0]); !strings.Contains(out, "cluster ID") ||
			strings.Contains(out, "[etcd-") {
			return out
		}
		return ""
	})
	b.Logf("etcd is on %v after %.0f s", nodes, time.Since(began).Seconds())
}

// awaitAgents is needed after Helm 3, whose --wait accepts one unavailable agent.
func (b *etcdBed) awaitAgents() {
	b.Helper()
	b.in("rollout", "status", "daemonset/"+install.AgentName, inTime)
}

// mark stores an entry that only etcd has: a drain of the cluster.
func (b *etcdBed) mark() { b.must("drain", "--cluster", "east", "--context", "east") }

func (b *etcdBed) wantMark() {
	b.Helper()
	if out, _ := b.clustermesh("status", "--verbose", "--context", "east"); !strings.Contains(out, "[cluster-drained]") {
		b.Errorf("etcd has lost its data:\n%s", out)
	}
}

func (b *etcdBed) backupFile() string {
	b.Helper()
	file := filepath.Join(b.TempDir(), "backup.json")
	b.eventually("a backup", func() string {
		if _, err := b.clustermesh("kvstore", "backup", file, "--context", "east"); err != nil {
			return err.Error()
		}
		return ""
	})
	return file
}

func (b *etcdBed) addNode() {
	b.Helper()
	if _, err := b.bed.Nodes().Add(b.Context(), "east", testbed.NodeOptions{}); err != nil {
		b.Fatal(err)
	}
}

func (b *etcdBed) removeNode(node string) {
	b.Helper()
	if err := b.bed.Nodes().Remove(b.Context(), "east", node); err != nil {
		b.Fatal(err)
	}
}

func (b *etcdBed) drain(node string) {
	b.Helper()
	b.kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout="+etcdWait.String())
}

func (b *etcdBed) awaitStatus(node, text string) {
	b.Helper()
	b.within(etcdWait, "status reports "+text, func() string {
		if out, _ := b.clustermesh("status", "--verbose", "--context", "east", "--node", node); !strings.Contains(out, text) {
			return "it prints " + out
		}
		return ""
	})
}

func TestKubernetesEtcdIsManaged(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	b := newEtcdBed(t, 4, 2)
	b.helm.install(b.base + "etcd: {nodes: [node1]}")
	b.awaitMembers("node1")
	in := func(k *kube) *etcdBed { return &etcdBed{kube: k, helm: k.helm(4, "east"), base: b.base} }
	b.subtest("the CA is restored", func(t *testing.T, k *kube) { testCAIsRestored(t, in(k)) })
	b.subtest("members follow their nodes", func(t *testing.T, k *kube) { testEtcdFollowsItsNodes(t, in(k)) })
}

func testEtcdFollowsItsNodes(t *testing.T, b *etcdBed) {
	b.mark()

	b.drain("node1")
	b.removeNode("node1")
	b.awaitMembers("node2")
	b.wantMark()

	const three = "etcd: {members: 3, storageSize: 3Gi}"
	if out := b.helm.rejects("upgrade", b.base+three); !strings.Contains(out, "3 members need one each") {
		t.Errorf("three members on one node:\n%s", out)
	}
	b.addNode()
	b.addNode()
	b.helm.upgrade(b.base + three)
	b.awaitMembers("node2", "node3", "node4")

	b.removeNode("node3")
	b.awaitStatus("node2", "is pending: add a node")
	b.addNode()
	b.awaitMembers("node2", "node4", "node5")
	b.wantMark()

	b.helm.upgrade(b.base + "etcd: {nodes: [node5], storageSize: 3Gi}")
	b.awaitMembers("node5")
	b.wantMark()
	if volumes := strings.Fields(b.kubectl("get", "pv", "-o", "name")); len(volumes) != 1 {
		t.Errorf("the volumes %v remain", volumes)
	}
}

func TestKubernetesEtcdOutlivesItsNamespace(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	b := newEtcdBed(t, 3, 1)
	b.helm.install(b.base)
	b.awaitMembers("node1")
	b.mark()
	authority := filepath.Join(t.TempDir(), "pki")
	b.must("kvstore", "restore", b.backupFile(), "--extract-ca", authority)
	restoreAuthority := func() {
		b.in("create", "secret", "generic", install.AuthorityName, "--from-file", authority)
	}

	b.kubectl("delete", "namespace", install.DefaultNamespace, inTime)
	if out := b.helm.rejects("install", b.base); !strings.Contains(out, "etcd's data is retained") {
		t.Errorf("an install without the CA:\n%s", out)
	}
	restoreAuthority()
	b.helm.upgrade(b.base)
	b.awaitMembers("node1")
	b.wantMark()

	// The release's name is the default token, which once named the data's directory.
	b.helm.uninstall()
	b.helm.release = "other"
	b.helm.install(b.base, "--take-ownership") // of the Peering CRD, which Helm has kept
	b.awaitMembers("node1")
	b.wantMark()

	b.helm.uninstall()
	b.kubectl("delete", "namespace", install.DefaultNamespace, inTime)
	b.kubectl("create", "namespace", install.DefaultNamespace)
	restoreAuthority()
	if out := b.must("install", "--context", "east", "--pod-cidr", "10.1.0.0/16,fd00:10:1::/48",
		"--force-conflicts"); !strings.Contains(out, "etcd's data was found on the disks of node node1") {
		t.Error("the CLI does not report the retained data")
	}
	b.awaitMembers("node1")
	b.wantMark()
}

func testCAIsRestored(t *testing.T, b *etcdBed) {
	authority := func() string {
		return b.in("get", "secret", install.AuthorityName, "--ignore-not-found", "-o", "jsonpath={.data}")
	}
	before := authority()

	// While the controller cannot restore the Secret, status says how.
	b.in("create", "quota", "no-secrets", "--hard=secrets=0")
	b.in("wait", "--for=jsonpath={.status.hard.secrets}=0", "quota/no-secrets", inTime)
	b.in("delete", "secret", install.AuthorityName)
	b.awaitStatus("node1", "the Secret causeway-system/causeway-authority is missing")
	b.in("delete", "quota", "no-secrets")
	b.eventually("the Secret", func() string {
		if authority() != before {
			return "it is missing or has changed"
		}
		return ""
	})
	deletePods(b.kube, "east", install.DefaultNamespace, "-l", "app.kubernetes.io/component in (store,controller)")
	b.awaitMembers("node1")
	b.backupFile()

	// The permissions for that reach no further.
	for _, args := range []string{
		"create secret generic other",
		`patch secret causeway-authority -p {"data":{"ca.key":""}}`,
		`patch statefulset causeway-etcd -p {"spec":{"template":{"spec":{"hostPID":true}}}}`,
	} {
		as := []string{"-n", install.DefaultNamespace, "--as=system:serviceaccount:causeway-system:causeway-controller"}
		if _, err := b.try("", slices.Concat(as, strings.Fields(args), []string{"--dry-run=server"})...); err == nil {
			t.Errorf("the controller may %s", args)
		}
	}
}

// installRelease installs the previous release with its own chart, and marks etcd.
func (b *etcdBed) installRelease(values string) {
	t := b.T
	b.offerImage("released", releases.Program(t, releases.Latest))
	b.helm.chart = releases.Chart(t, releases.Latest)
	b.helm.install(values, "--set", "image=released")
	b.awaitAgents()
	b.mark()
	b.helm.chart = helmChart
}

// etcd keeps its quorum and data while Helm upgrades it from the previous release.
func TestKubernetesEtcdOfReleasedChart(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	b := newEtcdBed(t, 3, 3)
	values := b.base + "serviceCIDRs: [100.64.64.0/18, 'fd00:100:1::/112']\netcd: {nodes: [node1, node2, node3]}"
	b.installRelease(values)
	b.awaitMembers("node1", "node2", "node3")

	fewest := make(chan int)
	stop := make(chan struct{})
	go func() {
		least := 3
		for {
			select {
			case <-stop:
				fewest <- least
				return
			case <-time.After(time.Second):
			}
			if out, err := b.try("", "-n", install.DefaultNamespace, "get", "pods", "-l", "app.kubernetes.io/component=store",
				"-o", "jsonpath={range .items[*]}{.status.containerStatuses[0].ready}{.metadata.deletionTimestamp} {end}"); err == nil {
				least = min(least, strings.Count(out+" ", "true "))
			}
		}
	}()
	least := sync.OnceValue(func() int { close(stop); return <-fewest })
	defer least()
	b.helm.upgrade(values)
	b.within(etcdWait, "the members' update", func() string {
		if got := b.in("get", "statefulset", install.StoreName, "-o", "jsonpath={.status.updatedReplicas}"); got != "3" {
			return got + " are updated"
		}
		return ""
	})
	b.awaitMembers("node1", "node2", "node3")
	if least() < 2 {
		t.Errorf("only %d members were ready during the upgrade", least())
	}
	b.wantMark()
}

func TestKubernetesRollbackWithHelm(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	parallel(t)
	b := newEtcdBed(t, 3, 1)
	values := b.base + "etcd: {members: 1}"
	b.installRelease(values)
	b.helm.offerToCLI()
	b.helm.upgrade(values, "--set", "clustersetDNS.enabled=true", "--set", "limits.connections=100000")
	b.awaitAgents()
	b.wantLosses("east", "changed Helm values: clustersetDNS.enabled, limits.connections")
	b.must("rollback", "--context", "east", "--force")
	b.awaitMembers("node1")
	b.wantImage("east", "released")
	b.wantMark()
}

// deletePods waits until the selected pods are gone. kubectl's own wait hangs if a
// StatefulSet reuses the name before kubectl's watch has started.
func deletePods(k *kube, cluster, namespace string, selection ...string) {
	k.Helper()
	pods := func(verb string, args ...string) []string {
		return strings.Fields(k.kubectl(append([]string{"--context", cluster, "-n", namespace, verb, "pods"}, args...)...))
	}
	uids := []string{"--no-headers", "-o", "custom-columns=:metadata.uid"}
	old := pods("get", slices.Concat(uids, selection)...)
	pods("delete", append([]string{"--wait=false"}, selection...)...)
	k.eventually("the pods are deleted", func() string {
		return strings.Join(slices.DeleteFunc(pods("get", uids...), func(uid string) bool {
			return !slices.Contains(old, uid)
		}), " ")
	})
}
