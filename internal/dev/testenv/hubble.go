package testenv

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// HubbleCLI returns the path of the hubble CLI that testbed/hubblecli pins. The
// first build takes minutes, so callers belong in the release tier.
func HubbleCLI(t testing.TB) string {
	t.Helper()
	gomod, err := exec.CommandContext(t.Context(), "go", "env", "GOMOD").Output()
	if err != nil {
		t.Fatalf("finding the module: %v", err)
	}
	// "go run" caches the linked program, unlike "go build". "go tool" ignores
	// the build flags in GOFLAGS, and would compile shared packages again.
	program := filepath.Join(t.TempDir(), "hubble")
	cmd := exec.CommandContext(t.Context(), "go", "run", "-exec", "cp", "github.com/cilium/cilium/hubble", program)
	cmd.Dir = filepath.Join(filepath.Dir(strings.TrimSpace(string(gomod))), "testbed", "hubblecli")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("building the hubble CLI: %v\n%s", err, out)
	}
	return program
}
