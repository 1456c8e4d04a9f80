package bedtest

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// KeepLogs copies a test-bed's logs to the results of "go tool task test" if
// the test fails. Teardown deletes them, and a rare failure may not reproduce.
// Call it after registering the test-bed's cleanup, so that it runs first.
func KeepLogs(t *testing.T, dir string) {
	t.Cleanup(func() {
		results := os.Getenv("RESULTS")
		if !t.Failed() || results == "" {
			return
		}
		if err := copyLogs(dir, filepath.Join(results, "logs", t.Name(), filepath.Base(dir))); err != nil {
			t.Logf("saving the logs of %s: %v", dir, err)
		}
	})
}

// copyLogs goes by patterns, as a walk would enter what is mounted in a bed.
func copyLogs(from, to string) (failed error) {
	for _, pattern := range []string{"*/*.log", "*/*/*.log", "*/*/pods/*.log", "*/*/kubelet/logs/*/*/*.log"} {
		logs, err := fs.Glob(os.DirFS(from), pattern)
		if err != nil {
			return err
		}
		for _, log := range logs {
			text, err := os.ReadFile(filepath.Join(from, log))
			if err == nil {
				kept := filepath.Join(to, log)
				err = errors.Join(os.MkdirAll(filepath.Dir(kept), 0o700), os.WriteFile(kept, text, 0o600))
			}
			failed = errors.Join(failed, err)
		}
	}
	return failed
}
