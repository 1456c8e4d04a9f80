package e2e

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install"
	"causeway/testbed/internal/host"
)

const (
	helmRelease = "causeway"
	helmChart   = "../../deploy/helm/causeway"
)

// helm runs the real Helm for one release in one cluster of a test-bed.
type helm struct {
	k                *kube
	program, cluster string
	// home has Helm's cache and configuration, and the values files.
	home string
	// A test may change these.
	release, namespace, chart string
}

// helm returns Helm 3 or 4 for the chart of this checkout. Call testenv.Helm
// before starting the test-bed, so that a skip costs nothing.
func (k *kube) helm(major int, cluster string) *helm {
	k.Helper()
	return &helm{
		k: k, program: testenv.Helm(k.T, major), cluster: cluster, home: k.TempDir(),
		release: helmRelease, namespace: install.DefaultNamespace, chart: helmChart,
	}
}

// try runs Helm and returns its standard output. An error contains all output,
// but not the hooks' logs: a test can assert that Helm itself shows a message.
func (h *helm) try(args ...string) (string, error) {
	out, _, err := h.run(args...)
	return out, err
}

// run is try that also returns stderr, where Helm prints the hooks' logs.
func (h *helm) run(args ...string) (stdout, stderr string, err error) {
	cmd := exec.CommandContext(h.k.Context(), h.program,
		slices.Concat(args, []string{"--kube-context", h.cluster, "--namespace", h.namespace})...)
	// The user's HELM_ variables could select another server or storage driver.
	cmd.Env = slices.DeleteFunc(host.Sharing(os.Environ()), func(v string) bool { return strings.HasPrefix(v, "HELM_") })
	cmd.Env = append(cmd.Env, "KUBECONFIG="+h.k.bed.Kubeconfig(), "HOME="+h.home)
	for _, kind := range []string{"CACHE", "CONFIG", "DATA"} {
		cmd.Env = append(cmd.Env, "HELM_"+kind+"_HOME="+filepath.Join(h.home, strings.ToLower(kind)))
	}
	var out, problems bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &problems
	began := time.Now()
	err = cmd.Run()
	h.k.Logf("%s: helm %s (%.0f s)", h.cluster, strings.Join(args, " "), time.Since(began).Seconds())
	if err != nil {
		err = fmt.Errorf("helm %s in %s: %w:\n%s%s", args[0], h.cluster, err, &out, &problems)
	}
	return out.String(), problems.String(), err
}

// must is try that fails the test, with the logs of the hook Jobs.
func (h *helm) must(args ...string) string {
	h.k.Helper()
	out, err := h.try(args...)
	if err != nil {
		pods, _ := h.k.try("", "--context", h.cluster, "-n", h.namespace, "get", "pods,pvc", "-o", "wide")
		h.k.Fatalf("%v\n%s\n%s", err, pods, h.hookLogs())
	}
	return out
}

// hookLogs returns the logs of the pods of all Jobs that still exist. Helm
// deletes the hooks that succeeded.
func (h *helm) hookLogs() string {
	out, err := h.k.try("", "--context", h.cluster, "-n", h.namespace, "logs", "-l", "batch.kubernetes.io/job-name",
		"--all-containers", "--prefix", "--tail=100", "--ignore-errors")
	if err != nil {
		return fmt.Sprintf("%s\nreading the hooks' logs: %v", out, err)
	}
	return out
}

// apply returns the arguments of an install or upgrade that waits. Values are
// YAML. Later flags win, so a test can pass --wait=false or a shorter --timeout.
func (h *helm) apply(verb, values string, flags ...string) []string {
	h.k.Helper()
	file := filepath.Join(h.home, "values.yaml")
	if err := os.WriteFile(file, []byte(values), 0o600); err != nil {
		h.k.Fatal(err)
	}
	return append([]string{verb, h.release, h.chart, "--create-namespace", "--values", file, "--wait", inTime}, flags...)
}

func (h *helm) install(values string, flags ...string) string {
	h.k.Helper()
	return h.must(h.apply("install", values, flags...)...)
}

// upgrade replaces all values, as a tool that applies them from Git does.
func (h *helm) upgrade(values string, flags ...string) string {
	h.k.Helper()
	return h.must(h.apply("upgrade", values, flags...)...)
}

// rejects runs an "install" or "upgrade" that must fail, and returns Helm's
// output followed by the hooks' logs.
func (h *helm) rejects(verb, values string, flags ...string) string {
	h.k.Helper()
	out, err := h.try(h.apply(verb, values, flags...)...)
	if err == nil {
		h.k.Fatalf("helm %s accepted:\n%s\n%s", verb, values, out)
	}
	return err.Error() + "\n" + h.hookLogs()
}

// rollback returns to a revision, or for 0 to the previous one.
func (h *helm) rollback(revision int, flags ...string) string {
	h.k.Helper()
	return h.must(append([]string{"rollback", h.release, fmt.Sprint(revision), "--wait", inTime}, flags...)...)
}

func (h *helm) uninstall(flags ...string) string {
	h.k.Helper()
	return h.must(append([]string{"uninstall", h.release, "--wait", inTime}, flags...)...)
}

// offerToCLI makes this the Helm that "clustermesh rollback" runs.
func (h *helm) offerToCLI() {
	h.k.Helper()
	dir := h.k.TempDir()
	if err := os.Symlink(h.program, filepath.Join(dir, "helm")); err != nil {
		h.k.Fatal(err)
	}
	h.k.cliEnv = []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "KUBECACHEDIR=" + dir}
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "HELM_") {
			h.k.cliEnv = append(h.k.cliEnv, name+"=")
		}
	}
}
