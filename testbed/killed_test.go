package testbed

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/host"
)

// Whenever Up is killed, the next command removes all its leftovers.
func TestKilledUp(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	t.Parallel()
	testenv.Bed(t)
	dir := dirs.New(t)
	began := time.Now()
	if out, err := exec.Command(os.Args[0], "up", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	whole := time.Since(began)
	if err := Clean(t.Context(), dir); err != nil {
		t.Fatal(err)
	}
	for range 12 {
		after := time.Duration(rand.Int64N(int64(whole)))
		cmd := exec.Command(os.Args[0], "up", dir)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		timer := time.AfterFunc(after, func() { _ = cmd.Process.Kill() })
		_ = cmd.Wait()
		timer.Stop()
		if err := Clean(t.Context(), dir); err != nil {
			t.Errorf("killed after %v: %v", after, err)
		}
		dirs.WantNothing(t, dir)
	}
}

// An interrupted bed does not block the next one.
func TestUpAfterKilledUp(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	t.Parallel()
	testenv.Bed(t)
	dir := dirs.New(t)
	cmd := exec.Command(os.Args[0], "up", dir)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	l, err := newLayout(dir)
	if err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(10 * time.Second); !fileExists(host.NetnsPath(l.nodeNS("west", "node1"))); {
		if time.Now().After(deadline) {
			t.Fatal("no node appeared")
		}
		time.Sleep(time.Millisecond)
	}
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	b := mustUp(t, Options{Dir: dir})
	if st, err := b.Status(t.Context()); err != nil || !st.OK {
		t.Errorf("status %+v, %v", st, err)
	}
}
