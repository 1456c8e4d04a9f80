package install

import (
	"fmt"
	"strings"
	"testing"

	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/settings"
	"causeway/policy"
)

func TestPolicyModeIsReported(t *testing.T) {
	const always = "enable-policy: always"
	for name, c := range map[string]struct {
		config, option, warning string
		more                    map[string]string
	}{
		"default":    {},
		"always":     {always, "", "always, following Cilium (kube-system/cilium-config)", nil},
		"audit":      {"policy-audit-mode: 'true'", "", "default with audit", nil},
		"weaker":     {always, "default", "but Cilium's is always", nil},
		"stricter":   {"", "always", "between clusters is denied", nil},
		"unreadable": {always, "", "unreadable", map[string]string{"cilium-config": kubetest.Forbidden}},
		"per node": {"", "", "CiliumNodeConfig", map[string]string{
			"ciliumnodeconfigs": "[{metadata: {name: edge}, spec: {defaults: {" + always + "}}}]",
		}},
	} {
		det := ciliumCluster(t, "cilium", "v1.20.2", c.config, c.more).detector
		o := options.Options{Mode: options.ModeChained, Policy: settings.Policy{Mode: policy.Enforcement(c.option)}}
		var f Findings
		err := det.describePolicyMode(t.Context(), o, &f)
		if err != nil || !strings.Contains(fmt.Sprint(f.Warnings), c.warning) || (c.warning == "" && f.Warnings != nil) {
			t.Errorf("%s: %q, %v", name, f, err)
		}
	}
}

func TestPolicyModeKeepsTheUIClosed(t *testing.T) {
	never := policy.Mode{Enforcement: policy.EnforceNever}
	if never.Suspends(policy.Ref{Kind: policy.KindNetworkPolicy, Name: UIName}) {
		t.Error("the UI's NetworkPolicy is not enforced")
	}
}

func TestPolicyModeInTheChart(t *testing.T) {
	objects, err := renderWith(t, sample.Minimal(), "policy: {mode: always, audit: true}")
	config := jsontree.Text(objects["ConfigMap "+DefaultNamespace+"/"+AgentName])
	if err != nil || !strings.Contains(config, `policy:\n  mode: \"always\"\n  audit: true`) {
		t.Errorf("the agents get %s, error: %v", config, err)
	}
	o := sample.Minimal()
	o.Policy.Mode = "strict"
	if _, err := renderWith(t, sample.Minimal(), "policy: {mode: strict}"); err == nil || o.Check() == nil {
		t.Errorf("an unknown mode: Helm returns %v, and the CLI %v", err, o.Check())
	}
}
