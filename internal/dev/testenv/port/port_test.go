package port

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

// TestReserve: only who was told of an address listens there, as often as wanted.
func TestReserve(t *testing.T) {
	address := Reserve(t)
	if other := Reserve(t); other == address {
		t.Errorf("%s was given twice", address)
	}
	for range 2 {
		if conn, err := net.Dial("tcp", address); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("connected to %v, %v, while nobody listens", conn, err)
		}
		l, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close()
		_ = l.Close()
	}
}

func TestAgainWaitsOnlyForAPortInUse(t *testing.T) {
	address := Reserve(t)
	held, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	tries := 0
	err = Again(func() error {
		tries++
		if tries == 3 {
			held.Close()
		}
		l, err := net.Listen("tcp", address)
		if err == nil {
			l.Close()
		}
		return err
	})
	if err != nil || tries != 3 {
		t.Errorf("after %d tries: %v, want it to listen at the third", tries, err)
	}
	tries = 0
	if err := Again(func() error { tries++; return syscall.EACCES }); !errors.Is(err, syscall.EACCES) || tries != 1 {
		t.Errorf("after %d tries: %v, want another error at once", tries, err)
	}
}

// Without the lock, 400 random ports would almost certainly include a repeat.
func TestClaimedPortsAreDistinct(t *testing.T) {
	seen := map[uint16]bool{}
	for range 400 {
		port := Claim(t)
		if err := checkFree(port); err != nil || seen[port] {
			t.Fatalf("port %d: claimed before: %t, %v", port, seen[port], err)
		}
		seen[port] = true
	}
}
