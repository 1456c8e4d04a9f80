package nodelink

import (
	"net"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

func TestFirstRequestTimeoutGrowsWithTheRTT(t *testing.T) {
	for _, test := range []struct{ rtt, want time.Duration }{
		{time.Millisecond, firstRequestTimeout},
		{800 * time.Millisecond, 13 * time.Second},
		{8 * time.Second, 15 * time.Second}, // retransmissions
		{time.Minute, 13 * time.Second},
	} {
		bubble.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			accepted := time.Now()
			conn := &limitedConn{Conn: server, release: func() {}}
			newFirstRequests().expect(conn, false)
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
