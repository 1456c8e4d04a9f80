package nodelink

import (
	"net"
	"testing"
	"time"

	"causeway/testbed/bubble"
)

func TestFirstRequestTimeoutGrowsWithTheRTT(t *testing.T) {
	for _, test := range []struct{ rtt, want time.Duration }{
		{time.Millisecond, firstRequestTimeout},
		{800 * time.Millisecond, 13 * time.Second},
		{4 * time.Second, 15 * time.Second}, // a client cannot hold its slot at will
		{time.Minute, firstRequestTimeout},
	} {
		bubble.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			accepted := time.Now()
			conn := &limitedConn{Conn: server, release: func() {}}
			newFirstRequests().expect(conn)
			go func() {
				conn.Write([]byte("ServerHello"))
				conn.Read(make([]byte, 16))
			}()
			client.Read(make([]byte, 16))
			defer time.AfterFunc(test.rtt, func() { client.Write([]byte("Finished")) }).Stop()
			client.Read(make([]byte, 1))
			if got := time.Since(accepted); got != test.want {
				t.Errorf("RTT %s: closed after %s, want %s", test.rtt, got, test.want)
			}
		})
	}
}
