package agent

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestPurgeRemovesOnlyKeys(t *testing.T) {
	c := &Config{StateDir: t.TempDir()}
	kept := filepath.Join(c.StateDir, "endpoints.json")
	for _, name := range []string{
		kept, string(c.credentialFiles()), c.peersDir(), c.transitDir(), c.gatewayDir(), (&gossipPart{cfg: *c}).sealSecretFile(),
	} {
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if err := removeKeys(c.StateDir); err != nil {
		t.Fatal(err)
	}
	if left, _ := filepath.Glob(filepath.Join(c.StateDir, "*")); !slices.Equal(left, []string{kept}) {
		t.Errorf("left: %v", left)
	}
}
