package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/ca/nodecreds"
	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/svid"
	"causeway/internal/dev/testenv"
	"causeway/internal/ports"
	"causeway/internal/problem"
	"causeway/k8s/install"
	"causeway/testbed"
	"causeway/testbed/internal/releases"
)

const pinnedPod = `
apiVersion: v1
kind: Pod
metadata: {name: on-%[1]s, labels: {app: pinned}}
spec:
  nodeName: %[1]s
  terminationGracePeriodSeconds: 0
  containers: [{name: app, image: nginx}]
---
{apiVersion: v1, kind: Service, metadata: {name: pinned}, spec: {selector: {app: pinned}, ports: [{port: 80}]}}
`

// inBoth runs something for east and west at once.
func (k *kube) inBoth(run func(cluster string) (string, error)) {
	k.Helper()
	var both errgroup.Group
	for _, cluster := range []string{"east", "west"} {
		both.Go(func() error {
			out, err := run(cluster)
			k.Logf("%s:\n%s", cluster, out)
			return err
		})
	}
	if err := both.Wait(); err != nil {
		k.Fatal(err)
	}
}

func (k *kube) system(cluster string, args ...string) string {
	k.Helper()
	return k.kubectl(append([]string{"--context", cluster, "-n", install.DefaultNamespace}, args...)...)
}

// asNode returns a node of east, and the address of its etcd.
func (k *kube) asNode(name string) (n asNode, etcd string) {
	ip := addr(k.system("east", "get", "pod", install.StoreName+"-0", "-o", "jsonpath={.status.podIP}"))
	files := nodecreds.Files(k.bed.Internals().Path("east", name, "host", "lib", "credentials"))
	return asNode{k.T, k.bed, name, files}, netip.AddrPortFrom(ip, ports.EtcdClient).String()
}

func TestKubernetesNodeIsConfinedAndRevoked(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	k := bareBed(t, 2, testbed.NetworkCNI)
	k.inBoth(func(cluster string) (string, error) {
		return k.clustermesh("install", "--context", cluster, "--etcd-members", "1", "--etcd-nodes", "node1", "--workload-identity")
	})
	k.must("connect", "--context", "east", "--to", "west")
	// Without exec, the same commands reach the controller through the relay.
	operator := k.person("causeway-operator", "east", "west")
	operator.must("kvstore", "backup", filepath.Join(t.TempDir(), "east.json"), "--context", "east")
	operator.must("disconnect", "west", "--context", "east")
	operator.must("connect", "--context", "east", "--to", "west")
	pod := func(node string) (svid.Pod, netip.AddrPort) {
		if _, err := k.try(fmt.Sprintf(pinnedPod, node), "--context", "east", "apply", "-f", "-"); err != nil {
			t.Fatal(err)
		}
		k.kubectl("--context", "east", "wait", "--for=condition=Ready", "pod/on-"+node, inTime)
		uid, ip, _ := strings.Cut(k.kubectl("--context", "east", "get", "pod/on-"+node, "-o", "jsonpath={.metadata.uid} {.status.podIP}"), " ")
		return svid.Pod{Namespace: "default", Name: "on-" + node, UID: uid}, netip.AddrPortFrom(addr(ip), 80)
	}
	others, othersAddress := pod("node1")
	own, _ := pod("node2")

	n, etcd := k.asNode("node2")
	store := n.store(etcd)
	n.wantConfined(store)
	if volumes := k.system("east", "get", "daemonset", install.AgentName, "-o", "yaml"); strings.Contains(volumes, install.AuthorityName) {
		t.Errorf("agents mount the CA's Secret:\n%s", volumes)
	}
	for _, right := range []string{"get secrets", "list secrets", "create pods", "create pods --subresource=exec", "patch configmap/causeway-revoked-nodes", "create controllercommands.causeway.io"} {
		args := []string{"--context", "east", "-n", install.DefaultNamespace, "--as", "system:serviceaccount:causeway-system:causeway-agent", "auth", "can-i"}
		if out, _ := k.try("", append(args, strings.Fields(right)...)...); strings.TrimSpace(out) != "no" {
			t.Errorf("agents may %s: %q", right, out)
		}
	}
	agent := k.system("east", "get", "pods", "-l", "app.kubernetes.io/component=agent", "--field-selector", "spec.nodeName=node2", "-o", "jsonpath={.items[0].metadata.name}")
	token := strings.TrimSpace(k.system("east", "create", "token", install.AgentName, "--audience", nodeapi.Audience, "--bound-object-kind=Pod", "--bound-object-name", agent))
	controller := addr(k.system("east", "get", "pods", "-l", "app.kubernetes.io/component=controller", "-o", "jsonpath={.items[0].status.podIP}"))
	if err := n.svid(controller, token, own); err != nil {
		t.Errorf("the SVID of its own pod: %v", err)
	}
	if err := n.svid(controller, token, others); !errors.Is(err, svid.ErrDenied) {
		t.Errorf("the SVID of node1's pod: got %v, want a denial", err)
	}
	wantReach := func(want bool) {
		t.Helper()
		k.eventually("node2's packets to a pod on node1", func() string {
			if got := reaches(t, k.bed, k.bed.Internals().NodeNS("east", "node2"), othersAddress, 2*time.Second); got != want {
				return fmt.Sprintf("delivered: %t", got)
			}
			return ""
		})
	}
	wantReach(true)

	operator.must("node", "revoke", "node2", "--context", "east")
	if problem := wantDenied(store); problem != "" {
		t.Error("after the revocation, " + problem)
	}
	k.eventually("its token is rejected", func() string {
		if err := n.svid(controller, token, own); err == nil || !strings.Contains(err.Error(), "revoked") {
			return fmt.Sprint("an SVID request gets ", err)
		}
		return ""
	})
	k.eventually("all clusters forget the node", func() string { return strings.Join(n.knownAt(), ", ") })
	wantReach(false)
	// Kubernetes still lists the pod on node2 as a ready backend.
	k.eventually("the Service avoids the revoked node", func() string {
		client := k.bed.Client("east", "node1")
		defer client.Close()
		frontends, err := client.BPFLB(t.Context())
		for _, f := range frontends {
			if strings.HasPrefix(f.Service, "default/pinned:") && len(f.Backends) == 1 && f.Backends[0].Address == othersAddress.Addr().String() {
				return ""
			}
		}
		return fmt.Sprint(frontends, err)
	})
	k.eventually("the shared secrets are replaced", func() string {
		// Cluster DNS may have run on the revoked node, so the status need not be ok.
		if out, _ := k.clustermesh("status", "--verbose", "--context", "east", "--node", "node1"); !strings.Contains(out, "credentials per-node") || strings.Contains(out, problem.Certificate) {
			return "status: " + out
		}
		return ""
	})
	k.must("node", "credentials", "--context", "east")

	k.must("node", "readmit", "node2", "--context", "east")
	wantReach(true)
	if problem := wantDenied(store); problem != "" {
		t.Error("with the old certificate after readmission, " + problem)
	}
	k.auditedPermissions("east") // Nothing was denied.
}

// offerImage makes a program available as an image, for containers that start later.
func (k *kube) offerImage(name, program string) {
	k.Helper()
	k.addImages(map[string]any{
		"image": "*" + name, "command": []string{"/clustermesh"}, "files": map[string]string{"/clustermesh": program},
		"env": map[string]string{"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
	})
}

func TestKubernetesReleasedMeshMigrates(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	released := releases.Program(t, releases.Latest)
	k := bareBed(t, 2, testbed.NetworkCNI)
	const image, rate = "registry.example.com/causeway/clustermesh:", 100
	k.offerImage("clustermesh:released", released)
	old := func(args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), released, args...)
		cmd.Env = append(os.Environ(), "KUBECONFIG="+k.bed.Kubeconfig())
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	k.inBoth(func(cluster string) (string, error) {
		return old("install", "--context", cluster, "--etcd-members", "1", "--image", image+"released",
			"--node-credentials=false")
	})
	if out, err := old("connect", "--context", "east", "--to", "west"); err != nil {
		t.Fatal(err, out)
	}
	m := k.mesh("migrating", 2, podDrain)
	all := slices.Concat(m.pods("east"), m.pods("west"))
	m.waitAnswers("east", all...)
	m.waitAnswers("west", all...)
	wantStatus := func(cluster, text string) {
		t.Helper()
		if out := k.must("status", "--verbose", "--context", cluster, "--wait", "2m"); !strings.Contains(out, text) {
			t.Errorf("the status of %s lacks %q", cluster, text)
		}
	}

	stopEast := m.send("east", "http://shop/hostname", rate)
	stopWest := m.send("west", "http://shop/hostname", rate)
	began := time.Now()
	// East migrates while west is on the old release. West does both in one command.
	k.must("upgrade", "--context", "east", "--image", image+"new")
	wantStatus("east", "credentials shared")
	k.must("upgrade", "--context", "east", "--node-credentials")
	k.must("upgrade", "--context", "west", "--image", image+"new", "--node-credentials")
	for _, cluster := range []string{"east", "west"} {
		wantStatus(cluster, "credentials per-node")
	}
	lasted := time.Since(began)
	m.wantAllAnswered("from east, during the upgrade and migration", stopEast(), rate, lasted)
	m.wantAllAnswered("from west, during the upgrade and migration", stopWest(), rate, lasted)

	n, etcd := k.asNode("node2")
	n.wantConfined(n.store(etcd))
	if _, err := os.Stat(k.bed.Internals().Path("east", "node2", "host", "lib", "pki", "agent.key")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the shared key is still on the node: %v", err)
	}
	m.in("west", "scale", "deployment/shop", "--replicas=3")
	m.in("west", "rollout", "status", "deployment/shop", inTime)
	m.waitAnswers("east", slices.Concat(m.pods("east"), m.pods("west"))...)
}
