package helmvalues

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRewordCommands(t *testing.T) {
	for text, want := range map[string]string{
		"run clustermesh upgrade --max-backends N":                "set the Helm value limits.backends=N",
		"migrate with clustermesh upgrade --node-credentials, or": "migrate with the Helm value nodeCredentials=true, or",
		"a free port (clustermesh upgrade --vxlan-port)":          "a free port (the Helm value vxlanPort)",
		"with clustermesh upgrade --transit loadbalancer":         "with the Helm value transit.service=LoadBalancer",
		"run clustermesh upgrade --context east --gateway=false":  "set the Helm value gateway.enabled=false",
		"it does not exist: run clustermesh upgrade":              "it does not exist: run helm upgrade",
		// These work for a release too.
		"run clustermesh upgrade --new-authority":     "",
		"run clustermesh connectivity test --image X": "",
	} {
		if got := rewordCommands(text); got != want && (want != "" || got != text) {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}

func TestReword(t *testing.T) {
	for text, want := range map[string]string{
		"pass --mode chained to keep it":                       "set mode=chained to keep it",
		"such as --vxlan-port 4799":                            "such as vxlanPort=4799",
		"--route-by-address: cannot change":                    "routeByAddress: cannot change",
		"install with --route-by-address":                      "install with routeByAddress=true",
		"--check=false proceeds anyway":                        "setup.check=false proceeds anyway",
		"see --etcd-tolerations and --agent-pod-labels":        "see etcd.tolerations and agent.podLabels",
		"the --flow-file-* flags":                              "the flows.export.file.* flags",
		"pass --pod-cidr with the value of its --cluster-cidr": "set podCIDRs to the value of its --cluster-cidr",
	} {
		if got := Reword(text); got != want {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}

func TestUpgradeFollowsAHandover(t *testing.T) {
	file := filepath.Join(t.TempDir(), "detected.yaml")
	t.Setenv(DetectedEnv, file)
	sentinel := Errorf("it is off: %v", Run("aliases", ""))
	cases := []struct {
		upgrade   Upgrade
		cli, helm string
	}{
		{Run("max-backends", "N"), "run clustermesh upgrade --max-backends N", "set the Helm value limits.backends=N"},
		{Option("node-credentials", ""), "clustermesh upgrade --node-credentials", "the Helm value nodeCredentials=true"},
		{Option("vxlan-port", ""), "clustermesh upgrade --vxlan-port", "the Helm value vxlanPort"},
		{
			Option("transit", "loadbalancer"),
			"clustermesh upgrade --transit loadbalancer", "the Helm value transit.service=LoadBalancer",
		},
		{Run("new-authority", ""), "run clustermesh upgrade --new-authority", "run clustermesh upgrade --new-authority"},
		{Reapply(), "run clustermesh upgrade", "run helm upgrade"},
		{Upgrade{}, "", ""},
	}

	for _, c := range cases {
		if got := c.upgrade.String(); got != c.cli {
			t.Errorf("got %q, want %q", got, c.cli)
		}
	}

	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range cases {
		if got := c.upgrade.String(); got != c.helm {
			t.Errorf("got %q, want %q", got, c.helm)
		}
	}
	if got := sentinel.Error(); got != "it is off: set the Helm value aliases" {
		t.Errorf("the error is %q", got)
	}
}
