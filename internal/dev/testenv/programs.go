package testenv

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Vault returns the path of Vault: that in CAUSEWAY_VAULT, or else "vault" in
// PATH. Without one, the test is skipped, or fails in CI.
func Vault(t testing.TB) string {
	t.Helper()
	return condaProgram(t, "Vault")
}

// Traefik is like [Vault], with CAUSEWAY_TRAEFIK.
func Traefik(t testing.TB) string {
	t.Helper()
	return condaProgram(t, "Traefik")
}

// RealNodes is [Bed] for a test on kubeadm nodes, which are installed from
// Debian and conda-forge.
func RealNodes(t testing.TB) {
	t.Helper()
	Bed(t)
	Tools(t, "ip", "mmdebstrap", "openssl")
	if _, err := exec.LookPath("micromamba"); err != nil {
		unmet(t, SkipConda+"micromamba, in PATH")
	}
}

func condaProgram(t testing.TB, title string) string {
	t.Helper()
	name := strings.ToLower(title)
	variable := "CAUSEWAY_" + strings.ToUpper(title)
	program, err := exec.LookPath(cmp.Or(os.Getenv(variable), name))
	if err != nil {
		unmet(t, fmt.Sprintf("%s%s: micromamba create -p DIR -c conda-forge %s; export %s=DIR/bin/%[3]s",
			SkipConda, title, name, variable))
	}
	return program
}

// PostgreSQL returns the directory of the server's programs, which Debian keeps
// out of PATH. Without one, the test is skipped, or fails in CI.
func PostgreSQL(t testing.TB) string {
	t.Helper()
	servers, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres") // The pattern is valid.
	if len(servers) == 0 {
		unmet(t, SkipPackage+"postgresql")
	}
	return filepath.Dir(servers[len(servers)-1])
}
