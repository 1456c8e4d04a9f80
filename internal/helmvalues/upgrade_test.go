package helmvalues

import (
	"os"
	"path/filepath"
	"testing"
)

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
		{Run("gateway", ""), "run clustermesh upgrade --gateway", "set the Helm value gateway.enabled=true"},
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
