package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/version"
	"causeway/k8s/install"
	"causeway/testbed"
	"causeway/testbed/internal/releases"
)

// wantLosses runs a rollback that must be rejected.
func (k *kube) wantLosses(cluster string, lines ...string) {
	k.Helper()
	out, err := k.clustermesh("rollback", "--context", cluster)
	k.Logf("rollback:\n%s", out)
	for _, want := range append(lines, "nothing was changed") {
		if err == nil || !strings.Contains(out, want) {
			k.Fatalf("the rollback is not rejected with %q", want)
		}
	}
}

func (k *kube) wantImage(cluster, image string) {
	k.Helper()
	got := strings.Fields(k.kubectl("--context", cluster, "-n", install.DefaultNamespace, "get",
		"daemonsets,statefulsets,deployments", "-o", "jsonpath={..containers[*].image}"))
	if !slices.Equal(slices.Compact(got), []string{image}) {
		k.Fatalf("%s runs %v, want %s", cluster, got, image)
	}
}

// wantRollbackChecks tries wrong images and a dry run, none of which may change anything.
func (m *rollingMesh) wantRollbackChecks() {
	for image, want := range map[string]string{rollingImage + "new": "is not version " + version.Previous, "no/such": "does not run"} {
		if out, err := m.clustermesh("rollback", "--context", "east", "--image", image); err == nil || !strings.Contains(out, want) {
			m.Fatalf("a rollback to %s:\n%s", image, out)
		}
	}
	if out, err := m.clustermesh("rollback", "--context", "east", "--dry-run"); err != nil || strings.Contains(out, "peers' Services") {
		m.Fatalf("a dry run must reach an agent, and pass: %v\n%s", err, out)
	}
	m.wantImage("east", rollingImage+"new")
}

// restoreEtcd wipes east's etcd, runs meanwhile, and restores a backup into the new one.
func restoreEtcd(m *kube, backup string, meanwhile func()) {
	in := func(args ...string) string {
		return m.kubectl(append([]string{"--context", "east", "-n", install.DefaultNamespace}, args...)...)
	}
	node := in("get", "pod/causeway-etcd-0", "-o", "jsonpath={.spec.nodeName}")
	in("scale", "statefulset", install.StoreName, "--replicas=0")
	in("wait", "--for=delete", "pod/causeway-etcd-0", inTime)
	data, _ := filepath.Glob(m.bed.Internals().Path("east", node, "host", "lib", "etcd", "*", "*"))
	if data == nil { // In chained mode, it has a provisioned volume.
		data, _ = filepath.Glob(m.bed.Internals().Path("east", "kubernetes", "tmp", "hostpath_pv", "*", "*"))
	}
	for _, name := range data {
		if err := os.RemoveAll(name); err != nil {
			m.Fatal(err)
		}
	}
	if len(data) == 0 {
		m.Fatal("etcd's data was not found")
	}
	in("scale", "statefulset", install.StoreName, "--replicas=1")
	meanwhile()
	m.eventually("the backup is restored", func() string {
		out, err := m.clustermesh("kvstore", "restore", backup, "--context", "east", "--overwrite")
		if err != nil {
			return err.Error()
		}
		m.Logf("restore:\n%s", out)
		return ""
	})
}

func TestKubernetesUpgradeAndRollback(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	testenv.Tools(t, "nft", "haproxy")
	parallel(t)
	const rate = 20
	m := newRollingMesh(t)
	defer kubeDrill{kube: m.kube}.logOnFailure()
	ca := m.wantWorking()
	backup := filepath.Join(t.TempDir(), "east.json")
	m.mustOld("kvstore", "backup", backup, "--context", "east")

	traffic := map[string]func() *testbed.LoadResult{
		"from east":                m.send("east", "http://shop/hostname", rate),
		"from west":                m.send("west", "http://shop/hostname", rate),
		"under a Service's policy": m.sendFrom("east", "limited-load", "http://limited/hostname", rate),
		"through the gateway": (&kubeMesh{kube: m.kube, namespace: "default"}).
			send("east", "http://198.19.1.10/hostname", rate),
	}
	denials := m.keepDenying()
	defer denials.stop()
	idle, kinds := m.idleKinds()
	silent := idle.openIdle(kinds...)
	conns := idle.openIdle(kinds...)
	began := time.Now()
	change := func(args ...string) {
		t.Logf("%s at %s", strings.Join(args, " "), time.Now().Format(time.StampMilli))
		m.must(args...)
		if m.wantWorking() != ca {
			t.Error("the workload CA has changed")
		}
		conns = append(idle.wantAlive("after the "+args[0]+" of "+args[2], conns), idle.openIdle(kinds...)...)
		waitAgentsMayWrite(m.kube, args[2], "no")
	}
	change("upgrade", "--context", "east", "--image", rollingImage+"new")
	change("upgrade", "--context", "west", "--image", rollingImage+"new", "--max-connections", "100000")
	m.wantRollbackChecks()
	for _, cluster := range []string{"east", "west"} {
		change("rollback", "--context", cluster)
		m.wantImage(cluster, rollingImage+"released")
	}
	idle.wantAlive("after silence since before the upgrade", silent)
	denials.stop()
	lasted := time.Since(began)
	for what, stop := range traffic {
		m.wantAllAnswered(what, stop(), rate, lasted)
	}

	m.must("rollback", "--context", "east") // as after an interruption
	for _, cluster := range []string{"east", "west"} {
		m.kubectl("--context", cluster, "get", "csidriver/csi.spiffe.io")
		m.mustOld("upgrade", "--context", cluster, "--dry-run")
	}
	change("upgrade", "--context", "west", "--image", rollingImage+"new")
	m.rebuildEast(backup)
	m.wantWorking()
}

// rebuildEast replaces east with an empty cluster of this version, and restores a
// backup as docs/use/backup.md says.
func (m *rollingMesh) rebuildEast(backup string) {
	if err := m.bed.Kill(m.Context(), testbed.Victim{Kind: "cluster", Cluster: "east"}); err != nil {
		m.Fatal(err)
	}
	if err := m.bed.Internals().Wipe(m.Context(), "east"); err != nil {
		m.Fatal(err)
	}
	pki := filepath.Join(m.TempDir(), "pki")
	m.must("kvstore", "restore", backup, "--extract-ca", pki)
	m.kubectl("--context", "east", "create", "namespace", install.DefaultNamespace)
	m.system("east", "create", "secret", "generic", "causeway-authority", "--from-file", pki)
	m.must(rollingInstall("east", "new")...)
	m.provision("east")
	m.Logf("restore:\n%s", m.must("kvstore", "restore", backup, "--context", "east"))

	// Until east has its route policy again, status reports that west withholds backends.
	m.kubectl("--context", "east", "create", "namespace", m.namespace)
	m.withManifest("east", limitedService, "apply")
	m.must("status", "--context", "east", "--wait", "3m")
	m.deploy()
}

// An upgrade that fails leaves an etcd member and an agent down, which is when
// people roll back.
func TestKubernetesRollbackOfAFailedUpgrade(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	parallel(t)
	released := releases.Program(t, releases.Latest)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east"}, Nodes: 3, Bare: true, Network: testbed.NetworkChained,
	})
	k.offerImage("clustermesh:released", released)
	m := &rollingMesh{kubeMesh: &kubeMesh{kube: k}, program: released}
	b := &etcdBed{kube: k}
	t.Cleanup(func() {
		if t.Failed() {
			b.dump()
		}
	})
	m.mustOld("install", "--context", "east", "--mode", "chained", "--image", rollingImage+"released")
	b.mark()

	out, err := k.clustermesh("upgrade", "--context", "east", "--image", "no/such")
	if err == nil || !strings.Contains(out, "the image no/such does not run") {
		t.Fatalf("an upgrade to a missing image: %v\n%s", err, out)
	}
	k.wantImage("east", rollingImage+"released")

	// A later rollback finds its image by this mark, so a change of options must keep it.
	wantPrevious := func() {
		t.Helper()
		got := k.kubectl("--context", "east", "-n", install.DefaultNamespace, "get", "daemonset", install.AgentName,
			"-o", `jsonpath={.metadata.annotations.causeway\.io/installer}`)
		if !version.IsPrevious(strings.TrimSpace(got)) {
			t.Errorf("the agents of %s are marked as %q", version.Previous, got)
		}
	}
	k.must("upgrade", "--context", "east")
	wantPrevious()

	out, err = k.clustermesh("upgrade", "--context", "east", "--image", "no/such", "--timeout", "20s", "--check=false")
	if err == nil {
		t.Fatalf("an upgrade to a missing image succeeds:\n%s", out)
	}
	k.must("rollback", "--context", "east")
	k.wantImage("east", rollingImage+"released")
	wantPrevious()
	b.awaitMembers("node1", "node2", "node3")
	b.wantMark()
}
