package bedtest

import (
	"os/exec"
	"syscall"
	"testing"
)

// downAfterInput waits for the end of its input, and then has the test-bed in $1 remove itself.
const downAfterInput = `read -r line; "$1/bin/clustermesh" testbed down --dir "$1"; rmdir "$1"`

// RemoveIfKilled takes a test-bed of the real binary down if this process ends before
// the test does. Go runs no cleanups after Ctrl-C or a timeout, and a test-bed's processes
// would keep running. Call it before registering the test-bed's cleanup.
func RemoveIfKilled(t *testing.T, dir string) {
	t.Helper()
	watcher := exec.Command("sh", "-c", downAfterInput, "sh", dir)
	watcher.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // so that it survives Ctrl-C

	// The kernel closes the pipe however this process ends.
	if _, err := watcher.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := watcher.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		_ = watcher.Process.Kill()
		_ = watcher.Wait() // It reports the signal.
	})
}
