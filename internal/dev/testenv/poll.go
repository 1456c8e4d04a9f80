package testenv

import (
	"testing"
	"time"
)

// timeout only ends a test that would hang, so a busy machine must not reach it.
const timeout = time.Minute

// Eventually polls until cond holds, and fails the test after a minute.
func Eventually(t testing.TB, what string, cond func() bool) {
	t.Helper()
	Within(t, timeout, what, cond)
}

// Within is [Eventually] with another limit.
func Within(t testing.TB, limit time.Duration, what string, cond func() bool) {
	t.Helper()
	if !Poll(limit, cond) {
		t.Fatalf("timed out after %v: %s", limit, what)
	}
}

// Succeeds is [Eventually] for a check whose last error explains the failure.
func Succeeds(t testing.TB, what string, check func() error) {
	t.Helper()
	var err error
	if !Poll(timeout, func() bool { err = check(); return err == nil }) {
		t.Fatalf("timed out after %v: %s: %v", timeout, what, err)
	}
}

// Poll reports whether cond held within limit. It backs off, so that a long
// wait leaves the CPU to the code under test.
func Poll(limit time.Duration, cond func() bool) bool {
	for began := time.Now(); !cond(); {
		waited := time.Since(began)
		if waited > limit {
			return false
		}
		time.Sleep(min(time.Millisecond+waited/20, 100*time.Millisecond))
	}
	return true
}

// Receive returns the next value from c, and fails the test after a minute.
func Receive[T any](t testing.TB, what string, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(timeout):
		t.Fatalf("timed out after %v: %s", timeout, what)
	}
	return v
}
