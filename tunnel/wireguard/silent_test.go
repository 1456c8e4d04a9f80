package wireguard

import (
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/internal/tunneltest"
)

func stopProcess(t *testing.T, pid int) {
	t.Helper()
	must(t, unix.Kill(pid, unix.SIGSTOP))
	for deadline := time.Now().Add(tunneltest.Timeout); !stopped(pid); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("process %d does not stop", pid)
		}
	}
}

// Calls to a stopped WireGuard process time out. It is reported as a problem,
// and replaced.
func TestProcessStopped(t *testing.T) {
	if !slices.Contains(kinds(t), KindUserspace) {
		testenv.KernelLacks(t, "TUN devices")
	}
	a, b := connectedPair(t, KindUserspace)
	status, err := a.wg.Status()
	must(t, err)
	pid := status.Devices[0].PID
	stopProcess(t, pid)
	moved := b.row
	moved.MTU-- // does not affect the device
	moved.Keys = slices.Clone(moved.Keys)
	moved.Keys[0].Port++
	start := time.Now()
	if err := a.wg.Update(t.Context(), moved); err == nil || !strings.Contains(err.Error(), "it is stopped") {
		t.Errorf("a change of a peer is answered with %v", err)
	}
	if took := time.Since(start); took > tunneltest.Timeout {
		t.Errorf("a change of a peer takes %s", took)
	}
	start = time.Now()
	status, err = a.wg.Status()
	if took := time.Since(start); err != nil || took > tunneltest.Timeout ||
		!slices.ContainsFunc(status.Problems, func(p string) bool { return strings.Contains(p, "it is stopped") }) {
		t.Errorf("after %s the problems are %q, %v", took, status.Problems, err)
	}
	awaitStatus(t, a, "a new process", func(now Status) bool {
		return now.Devices[0].PID != 0 && now.Devices[0].PID != pid && len(now.Problems) == 0
	})
	must(t, a.wg.Update(t.Context(), b.row))
	awaitPacket(t, a, b, 0, 0)
	if processState(pid) != "" {
		t.Errorf("process %d is still there", pid)
	}
}

// A stopped process that continues in time is kept, with its sessions.
func TestProcessGoesOn(t *testing.T) {
	if !slices.Contains(kinds(t), KindUserspace) {
		testenv.KernelLacks(t, "TUN devices")
	}
	a, b := connectedPair(t, KindUserspace)
	status, err := a.wg.Status()
	must(t, err)
	stopProcess(t, status.Devices[0].PID)
	timer := time.AfterFunc(time.Second, func() { must(t, unix.Kill(status.Devices[0].PID, unix.SIGCONT)) })
	defer timer.Stop()
	now, err := a.wg.Status()
	if err != nil || now.Devices[0].PID != status.Devices[0].PID || len(now.Problems) > 0 || len(now.Peers) != 1 {
		t.Errorf("status is %+v, %v", now, err)
	}
	awaitPacket(t, a, b, 0, 0)
}
