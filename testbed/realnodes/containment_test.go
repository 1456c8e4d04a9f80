package realnodes

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/kubeadm"
)

// TestBed checks that a bed neither helps Causeway nor exposes the machine's
// settings, and that it is removed.
func TestBed(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	b := startBed(t, kubeadm.Cluster{Name: "east", NoPlugins: true})
	node := b.Node("east-1")

	if plugins := b.run(node.Name, "ls", "/opt/cni/bin"); plugins != "" {
		t.Errorf("the node has the CNI plugins %q", plugins)
	}

	b.kubectl("east", "-n", "kube-system", "rollout", "status", "daemonset/kube-proxy", inTime)
	mountsOf := map[string]string{
		"the node":         b.run(node.Name, "cat", "/proc/mounts"),
		"a privileged pod": b.kubectl("east", "-n", "kube-system", "exec", "daemonset/kube-proxy", "--", "cat", "/proc/mounts"),
	}
	for place, mounts := range mountsOf {
		if strings.Contains(mounts, " bpf ") {
			t.Errorf("%s has a BPF file system", place)
		}
		for _, dir := range []string{"/proc/sys/kernel", "/proc/sys/vm", "/proc/sys/fs", "/sys/module"} {
			if !regexp.MustCompile(" " + dir + ` \w+ ro,`).MatchString(mounts) {
				t.Errorf("%s is not read-only in %s", dir, place)
			}
		}
	}

	bound := b.run("workstation", "stat", "--format=%i", "/usr/local/bin")
	if bound != b.run("workstation", "stat", "--format=%i", b.Path("bin")) {
		t.Error("the workstation has the machine's /usr/local/bin")
	}

	traces := []string{b.Path(), node.Path("/etc"), host.NetnsPath("*" + b.Name + "*")}
	b.must(kubeadm.Down(t.Context(), b.Name))
	for _, pattern := range traces {
		left, err := filepath.Glob(pattern)
		b.must(err)
		if len(left) > 0 {
			t.Errorf("left behind: %v", left)
		}
	}
}
