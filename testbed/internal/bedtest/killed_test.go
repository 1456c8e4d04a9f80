package bedtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// killedDir makes the test binary the process that is interrupted.
const killedDir = "CAUSEWAY_TEST_KILLED_DIR"

func TestRemoveIfKilled(t *testing.T) {
	if dir := os.Getenv(killedDir); dir != "" {
		RemoveIfKilled(t, dir)
		_ = syscall.Kill(0, syscall.SIGKILL) // its whole process group, like a terminal's signal
		select {}
	}

	dir := filepath.Join(t.TempDir(), "bed")
	program := filepath.Join(dir, "bin", "clustermesh")
	WriteFile(t, program, "#!/bin/sh\n"+`[ "$1 $2 $3" = "testbed down --dir" ] && rm -r "$4/bin"`)
	if err := os.Chmod(program, 0o700); err != nil {
		t.Fatal(err)
	}

	killed := exec.Command(os.Args[0], "-test.run=^TestRemoveIfKilled$")
	killed.Env = append(os.Environ(), killedDir+"="+dir)
	killed.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := killed.Run(); err == nil {
		t.Fatal("the process was not killed")
	}

	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		if _, err := os.Stat(dir); os.IsNotExist(err) {
			return
		}
		if time.Since(began) > time.Minute {
			t.Fatal("the test-bed is still there")
		}
	}
}
