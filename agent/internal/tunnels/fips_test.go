package tunnels

import (
	"os"
	"path/filepath"
	"testing"

	"causeway/identity"
)

func TestFIPSWarnings(t *testing.T) {
	for _, c := range []struct {
		mode       string // "" is a kernel without the setting
		keys, want int
	}{{"", 1, 0}, {"0\n", 1, 0}, {"1\n", 0, 0}, {"1\n", 1, 1}} {
		setting := filepath.Join(t.TempDir(), "fips_enabled")
		if c.mode != "" {
			if err := os.WriteFile(setting, []byte(c.mode), 0o600); err != nil {
				t.Fatal(err)
			}
		}

		if got := FIPSWarnings(setting, make([]identity.TunnelKey, c.keys)); len(got) != c.want {
			t.Errorf("with mode %q and %d keys, the warnings are %q", c.mode, c.keys, got)
		}
	}
}
