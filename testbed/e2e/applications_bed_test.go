package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/transcript"
)

// appsWait bounds each wait for an application, and each command of a page.
const appsWait = 3 * time.Minute

// appsBed has the connected clusters east, in CNI mode, and west, in chained mode.
type appsBed struct {
	*kube
	// checkout is where the pages' commands run. It has only examples/.
	checkout string
}

func newAppsBed(t *testing.T, west testbed.Network) appsBed {
	images := applicationImages(t)
	a := appsBed{checkout: t.TempDir(), kube: ownKubernetes(t, testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 1, Bare: true, NodeGrace: time.Hour,
		NetworkOf: map[string]testbed.Network{"west": west},
	})}
	a.noError(os.CopyFS(filepath.Join(a.checkout, "examples"), os.DirFS("../../examples")))
	a.addImages(images...)
	flags := map[string][]string{"west": append(a.vpcPodCIDRFlags("west", west), "--mode", "chained")}
	a.inBoth(func(cluster string) (string, error) {
		return a.clustermesh(append([]string{
			"install", "--context", cluster, "--etcd-members", "1", "--clusterset-dns",
			"--workload-identity", "--svid-dns-domain", "cluster.local", "--svid-ttl", "2m",
		}, flags[cluster]...)...)
	})
	a.must("connect", "--context", "east", "--to", "west")
	for _, cluster := range []string{"east", "west"} {
		a.forwardClusterset(cluster)
		// As on EKS, an aws cluster starts without a default class.
		a.kubectl("--context", cluster, "annotate", "--overwrite", "storageclass", "standard",
			"storageclass.kubernetes.io/is-default-class=true")
	}
	a.addVolumes("east", 5)
	return a
}

// addVolumes replaces the provisioner, which a bare cluster in CNI mode lacks.
func (a appsBed) addVolumes(cluster string, count int) {
	var manifest strings.Builder
	for i := range count {
		dir := a.bed.Internals().Path(cluster, "disks", fmt.Sprint(i))
		a.noError(os.MkdirAll(dir, 0o700))
		fmt.Fprintf(&manifest, `---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk-%d},
  spec: {storageClassName: standard, capacity: {storage: 4Gi}, accessModes: [ReadWriteOnce], hostPath: {path: %q}}}
`, i, dir)
	}
	_, err := a.try(manifest.String(), "--context", cluster, "apply", "-f", "-")
	a.noError(err)
}

// applicationImages maps the examples' images to the host's programs.
func applicationImages(t *testing.T) []map[string]any {
	testenv.Tools(t, "redis-server", "redis-cli", "etcd", "etcdctl", "openssl", "curl", "dig", "iptables")
	path := testenv.PostgreSQL(t) + ":/usr/local/bin:/usr/bin:/bin"
	// PostgreSQL needs a name for its user, which has this ID in the official image.
	passwd := filepath.Join(t.TempDir(), "passwd")
	err := os.WriteFile(passwd, []byte("postgres:x:999:999::/var/lib/postgresql:/bin/sh\n"), 0o644)
	if err = errors.Join(err, os.Chmod(passwd, 0o644)); err != nil {
		t.Fatal(err)
	}
	image := func(pattern string, programs ...string) map[string]any {
		files := map[string]string{"/etc/passwd": passwd}
		for _, program := range programs {
			files["/usr/local/bin/"+filepath.Base(program)], _ = exec.LookPath(program) // Checked by testenv.
		}
		env := map[string]string{"PATH": path, "HOME": "/"}
		return map[string]any{"image": pattern, "unprivileged": true, "files": files, "env": env}
	}
	return []map[string]any{
		image("redis:*", "redis-server", "redis-cli"), image("*/etcd:*", "etcd", "etcdctl"),
		image("postgres:*"), image("traefik:*", testenv.Traefik(t)),
	}
}

// part runs a subtest, and reports whether it passed.
func (a appsBed) part(name string, test func(appsBed)) bool {
	return a.Run(name, func(t *testing.T) { test(appsBed{&kube{T: t, bed: a.bed}, a.checkout}) })
}

func (a appsBed) noError(err error) {
	a.Helper()
	if err != nil {
		a.Fatal(err)
	}
}

// await repeats check until it succeeds.
func (a appsBed) await(what string, check func() error) {
	a.Helper()
	a.within(appsWait, what, func() string {
		if err := check(); err != nil {
			return err.Error()
		}
		return ""
	})
}

// follow runs a task's first code block that has all of the texts. If the block
// has prompts, its other lines must be in the output: see transcript.Match.
func (a appsBed) follow(name string, texts ...string) error {
	a.Helper()
	task := findTask(a.T, name)
	blocks := codeBlock.FindAllStringSubmatch(task.Steps+task.Undo, -1)
	i := slices.IndexFunc(blocks, func(block []string) bool {
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(block[1], text) })
	})
	if i < 0 {
		a.Fatalf("the task %s has no code block with %q", name, texts)
	}
	var script string
	var want []string
	for line := range strings.Lines(blocks[i][1]) {
		if command, prompted := strings.CutPrefix(line, "$ "); prompted || !strings.HasPrefix(blocks[i][1], "$ ") {
			script += command
		} else {
			want = append(want, strings.TrimSpace(line))
		}
	}
	out, err := a.shell(script)
	if err = errors.Join(err, transcript.Match(string(out), want)); err != nil {
		return fmt.Errorf("%s%s%w", script, out, err)
	}
	a.Logf("%s%s", script, out)
	return nil
}

func (a appsBed) shell(script string) ([]byte, error) { return a.shellWithin(appsWait, script) }

func (a appsBed) shellWithin(timeout time.Duration, script string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(a.Context(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-ec", script)
	cmd.Dir = a.checkout
	cmd.WaitDelay = time.Second
	cmd.Env = append(host.Sharing(os.Environ()), "KUBECONFIG="+a.bed.Kubeconfig(),
		"HOME="+a.bed.Internals().Path("home"), "PATH="+a.bed.BinDir()+":"+os.Getenv("PATH"))
	return cmd.CombinedOutput()
}
