package preflight

import (
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
)

func TestUnsupportedPlatforms(t *testing.T) {
	good := kubetest.Node("good", "pool: new", "", "6.1.150-1.amzn2023.x86_64")
	old := kubetest.Node("old", "", "", "5.15.0-1092-azure")
	fargate := kubetest.Node("far", "eks.amazonaws.com/compute-type: fargate", "", "4.14.0")
	const win = "{metadata: {name: win, labels: {kubernetes.io/os: windows}}, status: {nodeInfo: {kernelVersion: 10.0.20348}}}"
	for name, tc := range map[string]struct {
		nodes        []string
		felix        string
		selector     map[string]string
		skipVirtual  bool
		err, warning string
	}{
		"supported":             {nodes: []string{good}},
		"old kernel":            {nodes: []string{good, old}, warning: "node old (Linux 5.15.0-1092-azure)"},
		"old kernel, unused":    {nodes: []string{good, old}, selector: map[string]string{"pool": "new"}},
		"RHEL 9":                {nodes: []string{kubetest.Node("a", "", "", "5.14.0-570.12.1.el9_6.x86_64")}, warning: "probes them"},
		"only Fargate":          {nodes: []string{fargate}, skipVirtual: true, err: "no other node"},
		"some Fargate":          {nodes: []string{good, fargate}, err: "--skip-virtual-nodes"},
		"some Fargate, skipped": {nodes: []string{good, fargate}, skipVirtual: true, warning: "AWS Fargate, used by node far"},
		"some Windows":          {nodes: []string{good, win}, warning: "Windows"},
		"only Windows":          {nodes: []string{win}, err: "Windows"},
		"Autopilot":             {nodes: []string{kubetest.Node("gk3-prod-pool-1", "", "", "6.6.0")}, err: "Autopilot"},
		"OpenShift":             {nodes: []string{kubetest.Node("a", "node.openshift.io/os_id: rhcos", "", "5.14.0")}, err: "OpenShift"},
		"Calico eBPF":           {nodes: []string{good}, felix: "[{metadata: {name: default}, spec: {bpfEnabled: true}}]", err: "eBPF"},
	} {
		c := checkerOf(t, map[string]string{
			"nodes": "[" + strings.Join(tc.nodes, ",") + "]", "felixconfigurations": tc.felix,
		})
		warnings, err := c.CheckPlatform(t.Context(),
			options.Options{Mode: options.ModeChained, Agent: options.Agent{NodeSelector: tc.selector}}, tc.skipVirtual)
		if (err == nil) != (tc.err == "") || (err != nil && !strings.Contains(err.Error(), tc.err)) {
			t.Errorf("%s: got error %v, want %q", name, err, tc.err)
		}
		if got := strings.Join(warnings, "\n"); (got == "") != (tc.warning == "") ||
			!strings.Contains(got, tc.warning) {
			t.Errorf("%s: got warning %q, want %q", name, got, tc.warning)
		}
	}
}
