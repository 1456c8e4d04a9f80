package nodelink

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"causeway/internal/connlimit"
	"causeway/internal/dev/testenv"
)

// closedWithin returns the time until the server closes a connection, and discards
// its data.
func closedWithin(t testing.TB, conn net.Conn, limit time.Duration) time.Duration {
	t.Helper()
	began := time.Now()
	must(t, conn.SetReadDeadline(began.Add(limit)))
	if _, err := io.Copy(io.Discard, conn); err != nil && errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("still open after %s", limit)
	}
	return time.Since(began)
}

// A connection that does not deliver a request in time is closed.
func TestSlowConnectionsAreClosed(t *testing.T) {
	west := startServer(t)
	active, err := dialer.Connect(t.Context(), west.pin, []string{west.endpoint})
	must(t, err)
	defer active.Close()
	must(t, checkHealth(t.Context(), active))
	const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	const settings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	half := west.connection()
	_, err = half.Write([]byte("\x16\x03\x01\x02\x00\x01")) // the beginning of a ClientHello
	must(t, err)
	greeted := west.secured()
	_, err = greeted.Write([]byte(preface + settings))
	must(t, err)
	trickle := west.secured()
	var all sync.WaitGroup
	for name, conn := range map[string]net.Conn{
		"silent": west.connection(), "half a handshake": half, "no request": west.secured(),
		"no request after HTTP/2's": greeted, "trickle": trickle,
	} {
		all.Go(func() {
			if took := closedWithin(t, conn, 2*firstRequestTimeout); took > firstRequestTimeout+2*time.Second {
				t.Errorf("%s: closed after %s", name, took)
			}
		})
	}
	all.Go(func() {
		for i := 0; ; i++ { // one byte at a time
			if _, err := trickle.Write([]byte{preface[i%len(preface)]}); err != nil || i == len(preface)-2 {
				return
			}
			select {
			case <-t.Context().Done():
				return
			case <-time.After(firstRequestTimeout / 10):
			}
		}
	})
	all.Wait()

	// A connection that sent a request in time stays open.
	if err := checkHealth(t.Context(), active); err != nil {
		t.Error(err)
	}
}

func TestConnectionsOfAnAddressAreBounded(t *testing.T) {
	west := startServer(t)
	var open []net.Conn
	for range maxConnectionsPerAddress {
		open = append(open, west.secured())
	}
	if took := closedWithin(t, west.connection(), firstRequestTimeout); took > firstRequestTimeout/2 {
		t.Errorf("one too many is closed after %s", took)
	}
	open[0].Close()
	testenv.Eventually(t, "there is room again", func() bool {
		conn, err := dialer.DialTLS(t.Context(), west.pin, west.endpoint)
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
}

func TestSilentAddressesCannotKeepOthersOut(t *testing.T) {
	west := startServer(t)
	for i := range maxConnections {
		silent := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(1+i/maxConnectionsPerAddress))}}
		conn, err := silent.Dial("tcp", west.endpoint)
		must(t, err)
		defer conn.Close()
	}

	conn, err := dialer.DialTLS(t.Context(), west.pin, west.endpoint)
	must(t, err)
	conn.Close()
}

func TestSources(t *testing.T) {
	at := func(address string) net.Addr { return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)) }
	for _, tc := range []struct {
		a, b string
		same bool
	}{
		{"10.0.0.1:1", "10.0.0.1:2", true}, {"10.0.0.1:1", "10.0.0.2:1", false},
		{"[::ffff:10.0.0.1]:1", "10.0.0.1:1", true},
		{"[fd00::1]:1", "[fd00::2:1]:1", true}, {"[fd00::1]:1", "[fd00:0:0:1::1]:1", false},
	} {
		if got := connlimit.SourceOf(at(tc.a)) == connlimit.SourceOf(at(tc.b)); got != tc.same {
			t.Errorf("%s and %s: %v", tc.a, tc.b, got)
		}
	}
	l := limitListener(nil, newFirstRequests())
	for i := range maxConnections {
		if !l.acquire(connlimit.SourceOf(at(fmt.Sprintf("10.0.%d.1:1", i))), maxConnectionsPerAddress) {
			t.Fatalf("%d is too many", i)
		}
	}
	if l.acquire(connlimit.SourceOf(at("10.1.0.1:1")), maxConnectionsPerAddress) {
		t.Error("more than there may be")
	}
}
