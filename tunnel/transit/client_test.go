package transit

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
)

// In an outage, all nodes of a cluster keep dialing the peer's etcd.
func TestDialSparesTransitNodesWhileTheLinkIsDown(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	var tries atomic.Int32
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			tries.Add(1)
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
	ctx, cancel := context.WithTimeout(t.Context(), 5*dialRetryDelay)
	defer cancel()
	if _, err := c.Dial(ctx, Target{Cluster: "west", Service: Store}); err == nil || tries.Load() > 2 {
		t.Errorf("Dial tried %d times and returned %v, want two tries at most and an error", tries.Load(), err)
	}
}
