//go:build promises

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"causeway/testbed"
)

// suiteBed is one cluster of two nodes.
func suiteBed(t *testing.T) *kube {
	return &kube{T: t, bed: newPolicyBed(t, testbed.Options{Clusters: []string{"east"}, Kubernetes: true, Ephemeral: true}).bed}
}

// Kubernetes' own tests of NetworkPolicy. Those of SCTP go through Services, which are not balanced.
func TestPolicySuiteOfKubernetes(t *testing.T) {
	t.Parallel()
	passed, _ := runNetworkSpecs(t, suiteBed(t).bed, "--focus=Netpol", "--skip=SCTPConnectivity")
	t.Logf("%d specs passed", passed)
}

// The conformance tests of network-policy-api, standard and experimental.
func TestPolicySuiteOfClusterPolicies(t *testing.T) {
	t.Parallel()
	const module = "sigs.k8s.io/network-policy-api"
	program := filepath.Join(t.TempDir(), "conformance.test")
	output := func(cmd *exec.Cmd, env ...string) string {
		cmd.Dir = "../thirdparty/policysuite"
		cmd.Env = append(os.Environ(), env...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %v\n%s", cmd.Args, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	output(exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-c", "-o", program, module+"/conformance"), "CGO_ENABLED=0")
	source := output(exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", module))
	k := suiteBed(t)
	k.kubectl("create", "-f", source+"/config/crd/experimental/policy.networking.k8s.io_clusternetworkpolicies.yaml")
	said := output(exec.CommandContext(t.Context(), program, "-test.run", "^TestConformance$", "-test.v", "-all-features"), "KUBECONFIG="+k.bed.Kubeconfig())
	passed := regexp.MustCompile(`(?m)^    --- PASS: .*`).FindAllString(said, -1)
	if len(passed) == 0 || strings.Contains(said, "--- SKIP") {
		t.Errorf("tests were left out:\n%s", said)
	}
	t.Logf("%d tests passed; where the kernel has no SCTP, raw sockets have sent its INIT and INIT ACK\n%s", len(passed), strings.Join(passed, "\n"))
}
