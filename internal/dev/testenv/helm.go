package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Helm returns the path of Helm of a major version: that in CAUSEWAY_HELM3 or
// CAUSEWAY_HELM4, or else "helm" in PATH. Without one, the test is skipped, or
// fails in CI.
func Helm(t testing.TB, major int) string {
	t.Helper()
	variable := fmt.Sprint("CAUSEWAY_HELM", major)
	if program := os.Getenv(variable); program != "" {
		if err := checkHelm(program, major); err != nil {
			t.Fatalf("%s=%s: %v", variable, program, err)
		}
		return program
	}
	if checkHelm("helm", major) != nil {
		unmet(t, fmt.Sprintf(
			"%sHelm %d: micromamba create -p DIR -c conda-forge kubernetes-helm=%[2]d; export %s=DIR/bin/helm",
			SkipConda, major, variable))
	}
	return "helm"
}

func checkHelm(program string, major int) error {
	out, err := exec.Command(program, "version", "--template={{.Version}}").Output()
	if err == nil && !strings.HasPrefix(strings.TrimPrefix(string(out), "v"), fmt.Sprint(major, ".")) {
		err = fmt.Errorf("its version is %s, want %d", out, major)
	}
	return err
}
