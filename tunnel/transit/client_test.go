package transit

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// clientOfBrokenRelay returns a client whose transit node has no link to west,
// and closes each connection after accepted returns.
func clientOfBrokenRelay(t *testing.T, accepted func(net.Conn)) *Client {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			accepted(conn)
			conn.Close()
		}
	}()
	c, err := NewClient(t.TempDir(), Self{Node: "node1"})
	if err != nil {
		t.Fatal(err)
	}
	relay := Member{Name: "node2", Key: c.PublicKey(), Address: netip.MustParseAddrPort(listener.Addr().String())}
	if err := c.Configure(&Config{Relays: []Member{relay}}); err != nil {
		t.Fatal(err)
	}
	c.SetStatus(Status{Running: true, Peers: []PeerStatus{{Cluster: "west"}}})
	return c
}

// In an outage, all nodes of a cluster keep dialing the peer's etcd.
func TestDialSparesTransitNodesWhileTheLinkIsDown(t *testing.T) {
	var tries atomic.Int32
	c := clientOfBrokenRelay(t, func(net.Conn) { tries.Add(1) })
	ctx, cancel := context.WithTimeout(t.Context(), 5*dialRetryDelay)
	defer cancel()
	if _, err := c.Dial(ctx, Target{Cluster: "west", Service: Store}); err == nil || tries.Load() > 2 {
		t.Errorf("Dial tried %d times and returned %v, want two tries at most and an error", tries.Load(), err)
	}
}

// lateContext has a deadline that passes before the context ends.
type lateContext struct {
	context.Context
	passed atomic.Bool
}

func (c *lateContext) Deadline() (time.Time, bool) {
	if c.passed.Load() {
		return time.Unix(1, 0), true
	}
	return time.Now().Add(dialTimeout - time.Second), true
}

func TestDialDoesNotBlameATransitNodeForItsOwnDeadline(t *testing.T) {
	parent, cancel := context.WithCancel(t.Context())
	defer cancel()
	ctx := &lateContext{Context: parent}
	c := clientOfBrokenRelay(t, func(conn net.Conn) {
		conn.Read(make([]byte, 1)) // The first attempt is connected.
		ctx.passed.Store(true)
		time.AfterFunc(3*dialRetryDelay, cancel)
	})
	c.SetStatus(Status{Running: true, Peers: []PeerStatus{{Cluster: "west", Up: true}}})
	_, err := c.Dial(ctx, Target{Cluster: "west", Service: PeeringAPI})
	if err == nil || strings.Contains(err.Error(), "dial tcp") {
		t.Errorf("Dial returned %v, want the error of the attempt that connected", err)
	}
}
