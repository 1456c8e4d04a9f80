package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"

	"golang.org/x/sync/errgroup"
)

// The MCS-API conformance suite, including its optional specs.
func TestKubernetesConformance(t *testing.T) {
	testenv.Release(t, testenv.Conformance)
	t.Parallel()
	kubernetesBed(t).conforms()
}

// conforms runs them in east and west, each as a test of its own, but for those
// whose names have one of some texts in them.
func (k *kube) conforms(but ...string) {
	t := k.T
	program, err := testbed.BuildKubernetes(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	var skip []string
	for _, text := range but {
		skip = append(skip, "--skip="+text)
	}
	// Specs have separate namespaces and mostly wait. The connectivity specs take
	// longest, so they run alongside the others.
	reports := make([][]specReport, 2)
	g, ctx := errgroup.WithContext(t.Context())
	for i, labels := range []string{"Connectivity", "!Connectivity"} {
		dir := t.TempDir()
		g.Go(func() (err error) {
			// The suite allows a command in a pod 4 s, which is short on a busy machine.
			reports[i], err = runSuite(ctx, filepath.Dir(program), "conformance.test", dir, append([]string{"--procs=3", "--label-filter=" + labels, "--flake-attempts=3"}, skip...),
				[]string{"-kubeconfig=" + k.bed.Kubeconfig(), "-contexts=east,west"})
			return err
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	specs := map[string]specReport{}
	for _, s := range slices.Concat(reports...) {
		// Each run skips the other's specs.
		if known, there := specs[s.name()]; !there || known.State == "skipped" {
			specs[s.name()] = s
		}
	}
	for _, name := range slices.Sorted(maps.Keys(specs)) {
		if !slices.ContainsFunc(but, func(text string) bool { return strings.Contains(name, text) }) {
			t.Run(name, specs[name].check)
		}
	}
}

// runSuite runs a prebuilt Ginkgo suite in an empty directory, because suites
// write reports next to their binary. It returns the results of the specs and of
// any failed setup or teardown.
func runSuite(ctx context.Context, built, name, dir string, options, suiteOptions []string) ([]specReport, error) {
	suite := filepath.Join(dir, strings.TrimSuffix(name, ".test")+".test") // ginkgo knows suites by that
	if err := os.Symlink(filepath.Join(built, name), suite); err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, filepath.Join(built, "ginkgo"), slices.Concat([]string{"--json-report=report.json"}, options, []string{suite, "--"}, suiteOptions)...)
	cmd.Dir = dir
	out, failed := cmd.CombinedOutput() // that a spec has failed is in the report
	report, err := os.ReadFile(filepath.Join(dir, "report.json"))
	if err != nil {
		return nil, fmt.Errorf("the suite reported nothing: %w\n%s", errors.Join(failed, err), out)
	}
	var suites []struct{ SpecReports []specReport }
	if err := json.Unmarshal(report, &suites); err != nil || len(suites) != 1 {
		return nil, fmt.Errorf("the report is of %d suites: %w", len(suites), err)
	}
	return slices.DeleteFunc(suites[0].SpecReports, func(s specReport) bool { return s.LeafNodeType != "It" && s.State == "passed" }), nil
}

// specReport is Ginkgo's report of a spec, or of the suite's setup or teardown.
type specReport struct {
	ContainerHierarchyTexts []string
	LeafNodeType            string
	LeafNodeText            string
	State                   string
	RunTime                 time.Duration
	NumAttempts             int
	Failure                 struct{ Message string }
	SpecEvents              []struct{ SpecEventType, Message string }
	// AdditionalFailures includes those of earlier attempts.
	AdditionalFailures []struct {
		State   string
		Failure struct{ Message string }
	}
}

// timeoutMessage matches the timeouts of Gomega, Go and Kubernetes' framework.
var timeoutMessage = regexp.MustCompile(`(?i)timed out|deadline exceeded|i/o timeout|within \S+ timeout`)

func (s specReport) name() string {
	return strings.Join(strings.Fields(strings.Join(append(slices.Clone(s.ContainerHierarchyTexts), s.LeafNodeText), " ")), " ")
}

// check fails the test if the spec failed, and logs its steps. Ginkgo retries
// after any failure, but a busy machine excuses only a timeout.
func (s specReport) check(t *testing.T) {
	t.Logf("%s after %.1f s, at attempt %d", s.State, s.RunTime.Seconds(), s.NumAttempts)
	for _, earlier := range s.AdditionalFailures {
		t.Log(earlier.Failure.Message)
		if earlier.State != "timedout" && !timeoutMessage.MatchString(earlier.Failure.Message) {
			t.Error("an attempt failed for another reason than a timeout")
		}
	}
	if s.State == "passed" {
		return
	}
	for _, e := range s.SpecEvents {
		if e.SpecEventType == "By" {
			t.Log(e.Message)
		}
	}
	t.Error(s.State + ": " + s.Failure.Message)
}

// An exported Service's clusterset name reaches only the exporting clusters.
func TestKubernetesExport(t *testing.T) {
	testenv.Merge(t, testenv.Kubernetes)
	t.Parallel()
	m := newKubeMesh(t, "exported", 1, 0)
	for _, c := range []string{"east", "west"} {
		m.in(c, "annotate", "service/shop", "service.cilium.io/global-")
	}
	m.apply("west", `
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: shop, namespace: exported}
`)
	const url = "http://shop.exported.svc.clusterset.local/hostname"
	ask := func(c string) string {
		out, err := m.try("", "--context", c, "-n", "exported", "exec", "client", "--", "curl", "-sS", "--max-time", "2", url)
		if err != nil {
			return err.Error()
		}
		return out
	}
	server := m.pods("west")[0]
	for _, c := range []string{"east", "west"} {
		m.eventually("a name in clusterset.local, asked in "+c, func() string {
			if got := ask(c); got != server {
				return fmt.Sprintf("%s, want %s", got, server)
			}
			return ""
		})
		if by := m.answersAt(c, url, 10); by[server] != 10 {
			t.Errorf("10 requests in %s are answered by %v, want all by %s, whose cluster exports it", c, by, server)
		}
	}
	m.in("west", "delete", "serviceexport", "shop")
	m.eventually("the name of what is not exported any more", func() string {
		if got := ask("east"); !strings.Contains(got, "Could not resolve host") {
			return got
		}
		return ""
	})
}
