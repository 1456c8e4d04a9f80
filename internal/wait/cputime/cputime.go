//go:build linux

// Package cputime reads and waits for the CPU time of this process.
package cputime

import (
	"os"
	"os/signal"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// alarm is ignored by default, so a late one is harmless, even after an exec.
const alarm = unix.SIGWINCH

// Used returns the CPU time that the process has used.
func Used() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t) // The clock always exists.
	return time.Duration(t.Nano())
}

// sigevent is the kernel's struct of 64 bytes. Its zero sigev_notify is SIGEV_SIGNAL.
type sigevent struct {
	_      uintptr
	signal int32
	_      [56]byte
}

// Await returns when the process has used d more CPU time, or stop is ready.
// Unlike a poll, it does not wake an idle process. It may return early, and does
// so at once if the kernel grants no timer.
func Await(stop <-chan struct{}, d time.Duration) {
	fired := make(chan os.Signal, 1)
	signal.Notify(fired, alarm)
	defer signal.Stop(fired)
	var timer int32
	if _, _, errno := unix.RawSyscall(unix.SYS_TIMER_CREATE, unix.CLOCK_PROCESS_CPUTIME_ID,
		uintptr(unsafe.Pointer(&sigevent{signal: int32(alarm)})), uintptr(unsafe.Pointer(&timer))); errno != 0 {
		return
	}
	defer unix.RawSyscall(unix.SYS_TIMER_DELETE, uintptr(timer), 0, 0)
	if _, _, errno := unix.RawSyscall6(unix.SYS_TIMER_SETTIME, uintptr(timer), 0,
		uintptr(unsafe.Pointer(&unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))})), 0, 0, 0); errno != 0 {
		return
	}
	select {
	case <-fired:
	case <-stop:
	}
}
