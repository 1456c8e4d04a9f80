package translate

import (
	"net"
	"testing"
	"time"
)

func TestRequestWindowFollowsTheRTT(t *testing.T) {
	const base = 64 << 10
	for rtt, want := range map[time.Duration]int{
		0: base, 200 * time.Microsecond: base, 5 * time.Millisecond: 512 << 10, 800 * time.Millisecond: 1 << 20,
	} {
		if got := requestWindow(base, rtt); got != want {
			t.Errorf("at %s the window is %d, want %d", rtt, got, want)
		}
	}
}

func TestRTTIsKnownAfterTheTCPHandshake(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	if rtt := minRTT(server); rtt <= 0 || rtt > time.Minute {
		t.Errorf("the RTT is %s", rtt)
	}
}
