package testenv

import (
	"os/exec"
	"path/filepath"
	"testing"
)

// HubbleCLI returns the path of the hubble CLI that testbed/thirdparty/hubblecli pins. The
// first build takes minutes, so callers belong in the release tier.
func HubbleCLI(t testing.TB) string {
	t.Helper()
	// "go run" caches the linked program, unlike "go build". "go tool" ignores
	// the build flags in GOFLAGS, and would compile shared packages again.
	program := filepath.Join(t.TempDir(), "hubble")
	cmd := exec.CommandContext(t.Context(), "go", "run", "-exec", "cp", "github.com/cilium/cilium/hubble", program)
	cmd.Dir = testbedModule(t, "hubblecli")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("building the hubble CLI: %v\n%s", err, out)
	}
	return program
}
