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

// silentClient is connected to a port whose backends send nothing.
type silentClient struct {
	*testing.T
	proxy    *running
	conn     net.Conn
	accepted chan *net.TCPConn // the backends' ends of the proxy's connections
	got      chan string       // all bytes that the client received, once its connection ends
}

func newSilentClient(t *testing.T, backends int) *silentClient {
	s := &silentClient{T: t, accepted: make(chan *net.TCPConn, 10), got: make(chan string, 1)}
	var all []netip.AddrPort
	for range backends {
		all = append(all, backend(t, func(c *net.TCPConn) {
			s.accepted <- c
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

// nextBackend waits until the proxy has connected to a backend for the client.
func (s *silentClient) nextBackend() *net.TCPConn {
	s.Helper()
	select {
	case c := <-s.accepted:
		return c
	case got := <-s.got:
		s.Fatalf("the client's connection has ended with its backend: %q", got)
		return nil
	}
}

// wantServed sends the client's first request, and checks that it is served as
// HTTP.
func (s *silentClient) wantServed() {
	s.Helper()
	const request = "GET / HTTP/1.1\r\n\r\n"
	io.WriteString(s.conn, request)
	if got, want := <-s.got, "http1:"+request; got != want {
		s.Errorf("got %q, want %q", got, want)
	}
}

// The backends close one after another, and each time the proxy learns only
// afterwards that the backend is terminating.
func TestSilentClientOutlivesARollout(t *testing.T) {
	t.Parallel()
	s := newSilentClient(t, 4)
	c := s.nextBackend()
	for range 2 {
		was := addr(t, c.LocalAddr().String())
		c.Close()
		c = s.nextBackend()
		key := lb.TargetKey{Port: webKey, Address: was.Addr(), Number: was.Port()}
		s.proxy.table.Apply([]state.Update{{Target: &lb.Target{
			TargetKey: key, Cluster: "east", Terminating: true, Quarantined: true,
		}}})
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

// The close is forwarded if the backend stays in service.
func TestServiceThatEndsSilentClients(t *testing.T) {
	t.Parallel()
	s := newSilentClient(t, 2)
	s.nextBackend().Close()
	s.nextBackend().Close()
	if got := <-s.got; got != "" {
		t.Errorf("the client's connection has ended with %q", got)
	}
}
