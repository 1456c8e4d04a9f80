package port

import (
	"fmt"
	"math/rand/v2"
	"net"
	"syscall"
	"testing"
)

// Claim returns a port that is free for TCP and UDP on all addresses, and that
// no other test gets until this one ends. A UDP port cannot be held for another
// socket as in [Reserve], so it is below the ephemeral and node port ranges.
func Claim(t testing.TB) uint16 {
	t.Helper()
	return ClaimBetween(t, 20000, 29999)
}

// ClaimBetween is [Claim] for a range, which must have no ephemeral ports.
func ClaimBetween(t testing.TB, first, last uint16) uint16 {
	t.Helper()
	var err error
	// In random order, so that late packets rarely reach the next test.
	for _, offset := range rand.Perm(int(last-first) + 1) {
		port := first + uint16(offset)
		// An abstract socket is a lock among the processes of a network
		// namespace, and leaves no file behind.
		var lock net.Listener
		if lock, err = net.Listen("unix", fmt.Sprint("@causeway-test-port-", port)); err != nil {
			continue
		}
		if err = checkFree(port); err == nil {
			t.Cleanup(func() { lock.Close() })
			return port
		}
		lock.Close()
	}
	t.Fatalf("no port from %d to %d is free: %v", first, last, err)
	return 0
}

func checkFree(port uint16) error {
	// A child that is forked meanwhile would keep the sockets until its exec.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	tcp, err := net.ListenTCP("tcp", &net.TCPAddr{Port: int(port)})
	if err != nil {
		return err
	}
	defer tcp.Close()
	udp, err := net.ListenUDP("udp", &net.UDPAddr{Port: int(port)})
	if err != nil {
		return err
	}
	return udp.Close()
}
