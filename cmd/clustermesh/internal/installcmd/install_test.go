package installcmd

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
)

func TestOnlyAPlainUpgradeChangesTheImage(t *testing.T) {
	for args, want := range map[string]bool{"": false, "--context east --dry-run -o json --timeout 1m": false, "--context east --log-level debug": true} {
		cmd := NewUpgradeCommand(&cli.Env{})
		if err := cmd.ParseFlags(strings.Fields(args)); err != nil || reconfigures(cmd.Flags()) != want {
			t.Errorf("%q: want reconfiguration %t; error: %v", args, want, err)
		}
	}
}

func TestUpgradedImage(t *testing.T) {
	for _, tc := range []struct{ has, version, want string }{
		{"registry.example.com:5000/causeway/clustermesh:v1.0.0", "v1.2.0", "registry.example.com:5000/causeway/clustermesh:v1.2.0"},
		{"registry.example.com:5000/clustermesh", "v1.2.0-rc.1", "registry.example.com:5000/clustermesh:v1.2.0-rc.1"},
		{"causeway/clustermesh:v1@sha256:0123", "v1.2.0", "causeway/clustermesh:v1.2.0"},
		{"registry.example.com/clustermesh:mine", "dev", "registry.example.com/clustermesh:mine"},
		{"registry.example.com/clustermesh:mine", "v0.0.0-20260102030405-0123456789ab+dirty", "registry.example.com/clustermesh:mine"},
	} {
		if got := upgradedImage(tc.has, tc.version); got != tc.want {
			t.Errorf("%s by %s: %s, want %s", tc.has, tc.version, got, tc.want)
		}
	}
}
