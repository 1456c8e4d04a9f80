package testenv

import (
	"bytes"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// HubbleCLI returns the path of the hubble CLI that testbed/hubblecli pins. The
// first build takes minutes, so callers belong in the release tier.
func HubbleCLI(t testing.TB) string {
	t.Helper()
	path, err := hubbleCLI()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

var hubbleCLI = sync.OnceValues(func() (string, error) {
	gomod, err := goOutput(".", "env", "GOMOD")
	if err != nil {
		return "", err
	}
	// "go tool -n" links the program into Go's build cache and prints its path.
	return goOutput(filepath.Join(filepath.Dir(gomod), "testbed", "hubblecli"), "tool", "-n", "hubble")
})

func goOutput(dir string, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.Command("go", args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("go %s in %s: %w\n%s", strings.Join(args, " "), dir, err, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}
