// Package releases builds released versions from the repository's history, for tests.
package releases

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"causeway/testbed/internal/host"
)

// Latest is the commit of version.Previous.
const Latest = "2c32464e5da5"

// building keeps tests that run side by side from building a release twice.
var building sync.Mutex

// Program returns the path of a release's static binary. It is built once for each
// user of this machine.
func Program(t testing.TB, commit string) string {
	t.Helper()
	building.Lock()
	defer building.Unlock()

	cache, err := os.UserCacheDir()
	check(t, err)
	dir := filepath.Join(cache, "causeway", "releases")
	built := filepath.Join(dir, commit)
	if _, err := os.Stat(built); !errors.Is(err, fs.ErrNotExist) {
		check(t, err)
		return built
	}

	binary := filepath.Join(t.TempDir(), commit)
	build := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-buildvcs=false", "-o", binary, "./cmd/clustermesh")
	build.Dir = extract(t, commit, ".")
	build.Env = append(build.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building the release %s: %v\n%s", commit, err, out)
	}

	// Another test process may be building it too, so it appears in one step.
	check(t, os.MkdirAll(dir, 0o755))
	private, err := os.MkdirTemp(dir, "part")
	check(t, err)
	defer os.RemoveAll(private)
	part := filepath.Join(private, commit)
	check(t, host.PlaceProgram(binary, part))
	check(t, os.Rename(part, built))
	return built
}

// Chart returns the directory of a release's Helm chart, which lasts for the test.
func Chart(t testing.TB, commit string) string {
	t.Helper()
	const chart = "deploy/helm/causeway"
	return filepath.Join(extract(t, commit, chart), chart)
}

// extract copies a path of a commit to a temporary directory, and returns that.
func extract(t testing.TB, commit, path string) string {
	t.Helper()
	dir := t.TempDir()
	const script = `git -C "$(git rev-parse --show-toplevel)" archive "$1" "$2" | tar -x -C "$3"`
	cmd := exec.CommandContext(t.Context(), "bash", "-o", "pipefail", "-c", script, "extract", commit, path, dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("extracting the release %s, which needs git and a clone with its history: %v\n%s", commit, err, out)
	}
	return dir
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
