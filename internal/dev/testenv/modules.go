package testenv

import (
	"encoding/json"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// PinnedModule returns the source directory of a module, in the version that
// testbed/NAME requires. It may download the module.
func PinnedModule(t testing.TB, name, module string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "mod", "download", "-json", module)
	cmd.Dir, cmd.Stderr = testbedModule(t, name), t.Output()
	var info struct{ Dir string }
	if out, err := cmd.Output(); err != nil || json.Unmarshal(out, &info) != nil {
		t.Fatalf("downloading %s: %v\n%s", module, err, out)
	}
	return info.Dir
}

func testbedModule(t testing.TB, name string) string {
	t.Helper()
	gomod, err := exec.CommandContext(t.Context(), "go", "env", "GOMOD").Output()
	if err != nil {
		t.Fatalf("finding the module: %v", err)
	}
	return filepath.Join(filepath.Dir(strings.TrimSpace(string(gomod))), "testbed", "thirdparty", name)
}
