package e2e

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// pickedSpecs is a regular expression. If set, all applicable specs that match
// run instead of usualSpecs.
var pickedSpecs, pickSpecs = os.LookupEnv("CAUSEWAY_SPECS")

// usualSpecs are those of Conformance, and two of NetworkPolicy. Each of these takes
// most of a minute, so the other 45 are left to "go tool task test:policy".
const usualSpecs = `\[Conformance\]|Netpol .*('default-deny-all' policy|ingress access from namespace on one named port)`

// excludedSpecs are excluded from a full run. Names are regular expressions, and
// the first match gives the reason.
var excludedSpecs = []struct{ names, reason string }{
	{`\[Feature:NetworkPolicy\]`, "go tool task test:policy runs them"},
	{`\[Feature:Ingress\]`, "they are about an Ingress controller, which Causeway is not"},
	{`SCTP|sctp`, "Causeway balances TCP and UDP"},
	{`\[Feature:LoadBalancer\]|Type LoadBalancer|Provider:gce`, "they need a cloud provider or its load balancers"},
	{`\[Disruptive\]|[Kk]ube-?[Pp]roxy`, "they look into kube-proxy, or restart it"},
	{`Internet connection|Forward PTR`, "they ask the internet"},
	{`\[Feature:\w*-?Performance\w*\]`, "they measure, for hours or with a program that the machine may lack"},
	{`\[Feature:OffByDefault\]`, "what they test is switched off in this version of Kubernetes"},
	{`proxy logs on node|evicted pods`, "the test-bed's kubelet serves no logs of the machine, and evicts no pods"},
}

// Kubernetes' own tests of a cluster's network, those of its group sig-network.
func TestKubernetesNetwork(t *testing.T) {
	testenv.Release(t, testenv.Conformance)
	testenv.Bed(t)
	var options []string
	var bed *testbed.Bed
	if pickSpecs {
		options, bed = []string{"--label-filter=sig-network", "--focus=" + pickedSpecs}, wideBed(t)
		for _, left := range excludedSpecs {
			options = append(options, "--skip="+left.names)
		}
	} else {
		options, bed = []string{"--label-filter=sig-network", "--focus=" + usualSpecs}, kubernetesBed(t).bed
	}
	passed, left := runNetworkSpecs(t, bed, append(options, "--flake-attempts=2")...)
	fmt.Printf("%d specs passed\n", passed)
	if pickSpecs {
		for i, l := range excludedSpecs {
			fmt.Printf("%d left out: %s\n", left[i], l.reason)
		}
	}
}

// runNetworkSpecs returns how many have passed, and how many were left out for each of excludedSpecs.
func runNetworkSpecs(t *testing.T, bed *testbed.Bed, options ...string) (passed int, left []int) {
	program, err := testbed.BuildKubernetes(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	progress, printed, err := toStdout()
	if err != nil {
		t.Fatal(err)
	}
	// Specs have namespaces of their own, and wait most of the time.
	specs, err := runSuite(t.Context(), filepath.Dir(program), "signetwork", t.TempDir(), append(options, "--procs=4"),
		[]string{"-kubeconfig=" + bed.Kubeconfig(), "-context=east", "-progress=" + progress, "-kubectl-path=" + filepath.Join(bed.BinDir(), "kubectl")})
	printed()
	if err != nil {
		t.Fatal(err)
	}
	left = make([]int, len(excludedSpecs))
	for _, s := range specs {
		if s.State == "skipped" && s.Failure.Message == "" { // not by the spec itself, as for want of nodes
			if i := slices.IndexFunc(excludedSpecs, func(l struct{ names, reason string }) bool { return regexp.MustCompile(l.names).MatchString(s.name()) }); i >= 0 {
				left[i]++
			}
			continue
		}
		if t.Run(s.name(), s.check) {
			passed++
		}
	}
	if passed == 0 {
		t.Errorf("no spec has passed; is there one that matches %q?", pickedSpecs)
	}
	return passed, left
}

// wideBed is a cluster with two nodes in each of three zones, which some specs
// need. Its directory is fixed, so that a run cleans up after a killed one.
func wideBed(t *testing.T) *testbed.Bed {
	dir := filepath.Join(os.TempDir(), "cw-network-test")
	binary, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := testbed.Clean(ctx, dir); err != nil {
			t.Errorf("cleaning up: %v", err)
		}
	})
	return mustUp(t, testbed.Options{Dir: dir, Clusters: []string{"east"}, Nodes: 6, Binary: binary, Kubernetes: true, Ephemeral: true})
}

// toStdout returns a file whose lines are printed immediately, and a function
// that waits for the last line.
func toStdout() (file string, wait func(), err error) {
	r, w, err := os.Pipe()
	if err != nil {
		return "", nil, err
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = io.Copy(os.Stdout, r)
		r.Close()
	}()
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), w.Fd()), func() { w.Close(); <-done }, nil
}
