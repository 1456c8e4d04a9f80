package l7

import (
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
)

// silentClient is connected to a port whose backends say nothing.
type silentClient struct {
	*testing.T
	proxy *running
	conn  net.Conn
	asked chan *net.TCPConn // the backends' ends of what the proxy opens
	got   chan string       // all that the client was sent, when its connection ends
}

func newSilentClient(t *testing.T, backends int) *silentClient {
	s := &silentClient{T: t, asked: make(chan *net.TCPConn, 10), got: make(chan string, 1)}
	var all []netip.AddrPort
	for range backends {
		all = append(all, backend(t, func(c *net.TCPConn) {
			s.asked <- c
			io.Copy(io.Discard, c)
		}))
	}
	var at string
	s.proxy, at = serve(t, lb.AppUnknown, nil, all...)
	s.conn = dial(t, at)
	s.conn.SetDeadline(time.Now().Add(time.Minute))
	go func() {
		got, err := io.ReadAll(s.conn)
		if err != nil {
			got = []byte(err.Error())
		}
		s.got <- string(got)
	}()
	return s
}

// nextBackend waits until the proxy has connected to one for the client.
func (s *silentClient) nextBackend() *net.TCPConn {
	s.Helper()
	select {
	case c := <-s.asked:
		return c
	case got := <-s.got:
		s.Fatalf("the client's connection has ended with its backend: %q", got)
		return nil
	}
}

// wantServed has the client speak at last, and wants its request served as HTTP.
func (s *silentClient) wantServed() {
	s.Helper()
	const request = "GET / HTTP/1.1\r\n\r\n"
	io.WriteString(s.conn, request)
	if got, want := <-s.got, "http1:"+request; got != want {
		s.Errorf("got %q, want %q", got, want)
	}
}

// TestSilentClientOutlivesARollout: its backends end one after the other, and each time
// the proxy hears only afterwards that the backend is leaving.
func TestSilentClientOutlivesARollout(t *testing.T) {
	t.Parallel()
	s := newSilentClient(t, 4)
	c := s.nextBackend()
	for range 2 {
		was := addr(t, c.LocalAddr().String())
		c.Close()
		c = s.nextBackend()
		key := lb.TargetKey{Port: webKey, Address: was.Addr(), Number: was.Port()}
		s.proxy.table.Apply([]state.Update{{Target: &lb.Target{TargetKey: key, Cluster: "east", Terminating: true, Quarantined: true}}})
	}
	s.wantServed()
}

func TestSilentClientSpeaksAsItsBackendEnds(t *testing.T) {
	t.Parallel()
	s := newSilentClient(t, 2) // The reset may come while the proxy still connects.
	c := s.nextBackend()
	c.SetLinger(0)
	c.Close()
	s.wantServed()
}

// TestServiceThatEndsSilentClients: one that does so and stays has its way.
func TestServiceThatEndsSilentClients(t *testing.T) {
	t.Parallel()
	s := newSilentClient(t, 2)
	s.nextBackend().Close()
	s.nextBackend().Close()
	if got := <-s.got; got != "" {
		t.Errorf("the client's connection has ended with %q", got)
	}
}
