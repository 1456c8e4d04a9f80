package testenv

import (
	"cmp"
	"os"
	"os/exec"
	"testing"
)

// Vault returns the path of Vault: that in CAUSEWAY_VAULT, or else "vault" in
// PATH. Without one, the test is skipped, or fails in CI.
func Vault(t testing.TB) string {
	t.Helper()
	program, err := exec.LookPath(cmp.Or(os.Getenv("CAUSEWAY_VAULT"), "vault"))
	if err != nil {
		unmet(t, SkipConda+"Vault: micromamba create -p DIR -c conda-forge vault; export CAUSEWAY_VAULT=DIR/bin/vault")
	}
	return program
}
