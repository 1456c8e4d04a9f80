// Package kubeadmtest ties a bed of real nodes to a test.
package kubeadmtest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"causeway/internal/buildflags"
	"causeway/testbed/internal/kubeadm"
)

const (
	// BinaryVariable names a static clustermesh binary to test instead of the checkout.
	BinaryVariable = "CAUSEWAY_BINARY"
	// holdVariable, if set, keeps the bed of a failed test running.
	holdVariable = "CAUSEWAY_HOLD"
)

// Binary returns the path of the static clustermesh binary under test, which is built
// as the image's is.
func Binary(t testing.TB) string {
	t.Helper()
	if binary := os.Getenv(BinaryVariable); binary != "" {
		return binary
	}
	return build(t, "causeway/cmd/clustermesh", "-tags="+buildflags.ImageTags, "causeway/cmd/causeway-cni")
}

// WorkloadBinary returns the path of a static clustermesh binary for test pods. It has
// "testbed serve" and "testbed load", which the image omits.
func WorkloadBinary(t testing.TB) string {
	t.Helper()
	return build(t, "causeway/cmd/clustermesh")
}

// Start starts a bed that is removed when the test ends, even if it is killed.
// The test must have called testenv.RealNodes.
func Start(t testing.TB, options kubeadm.Options) *kubeadm.Bed {
	t.Helper()
	sum := sha256.Sum256([]byte(t.Name()))
	name := fmt.Sprintf("test-%x", sum[:3])

	// The lock makes a second run of this test wait, so an existing bed is stale.
	lock, err := kubeadm.Lock(name)
	check(t, err)
	t.Cleanup(func() { lock.Close() })
	check(t, kubeadm.Down(t.Context(), name))

	removeAtExit(t, name, lock)
	t.Cleanup(func() {
		if t.Failed() {
			describe(t, name)
		}
	})

	began := time.Now()
	b, err := kubeadm.Up(t.Context(), name, options)
	check(t, err)
	t.Logf("the bed %s started in %.0f s", name, time.Since(began).Seconds())
	return b
}

// removeAtExit leaves the removal to another process, because a timeout or a
// signal skips a test's cleanup. That process shares the lock.
func removeAtExit(t testing.TB, name string, lock *os.File) {
	var stderr strings.Builder
	remover := exec.Command(build(t, "causeway/testbed/internal/kubeadm/cmd/nodes"), "-bed", name, "down-at-eof")
	remover.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	remover.ExtraFiles = []*os.File{lock}
	remover.Stderr = &stderr
	stdin, err := remover.StdinPipe()
	check(t, err)
	check(t, remover.Start())

	t.Cleanup(func() {
		if t.Failed() && os.Getenv(holdVariable) != "" {
			remover.Process.Kill()
			remover.Wait()
			t.Logf("the bed is still up: go tool task nodes -- -bed %s down", name)
			return
		}
		stdin.Close()
		if err := remover.Wait(); err != nil {
			t.Errorf("removing the bed %s: %v\n%s", name, err, &stderr)
		}
	})
}

// describe logs a bed's state, and saves the nodes' logs among the run's results.
func describe(t testing.TB, name string) {
	b, err := kubeadm.Open(name)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()

	for _, c := range b.Clusters {
		for _, command := range []string{
			"kubectl get pods -A -o wide",
			"kubectl get events -A --field-selector type=Warning",
			"kubectl -n causeway-system logs daemonset/causeway-agent --tail 20",
			"clustermesh status --verbose",
		} {
			command += " --context " + c.Name
			out, _ := b.Workstation(ctx, strings.Fields(command)...).CombinedOutput()
			t.Logf("$ %s\n%s", command, out)
		}
	}

	keep := cmp.Or(os.Getenv("RESULTS"), os.Getenv("KEEP"))
	if keep == "" {
		return
	}
	for _, n := range b.Nodes() {
		logs, _ := n.Command(ctx, "sh", "-c", "journalctl; tail -n +1 /var/log/pods/*/*/*.log").CombinedOutput()
		if err := os.WriteFile(filepath.Join(keep, name+"-"+n.Name+".log"), logs, 0o644); err != nil {
			t.Log(err)
		}
	}
}

// build returns a package's program. more has flags, and then packages to build beside it.
func build(t testing.TB, pkg string, more ...string) string {
	t.Helper()
	dir := t.TempDir()
	binary := filepath.Join(dir, filepath.Base(pkg))
	args := slices.Concat([]string{"build", "-ldflags=-s -w", "-o", dir + "/"}, more, []string{pkg})
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	_, err := kubeadm.Output(cmd)
	check(t, err)
	return binary
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
