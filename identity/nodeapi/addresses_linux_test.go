package nodeapi

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
)

// occupy keeps all shared connections of a replica open until the test ends.
func occupy(t *testing.T, r *testReplica) {
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)

	var opened sync.WaitGroup
	for i := range maxAnonymous {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(1+i/maxAnonymousPerAddress))}}
		opened.Add(1)
		done := sync.OnceFunc(opened.Done)

		clients.Go(func() {
			defer done()
			for t.Context().Err() == nil {
				conn, err := dialer.DialContext(t.Context(), "tcp", r.address.String())
				if err != nil {
					return
				}
				done()

				stop := context.AfterFunc(t.Context(), func() { conn.Close() })
				conn.Read(make([]byte, 1)) // until the server's timeout
				stop()
				conn.Close()
			}
		})
	}
	opened.Wait()
}

func TestNodeConnectsWhileOthersHoldAllConnections(t *testing.T) {
	t.Parallel()
	d := newDirectory()
	r := startReplica(t, d, anyPort, 0)

	began := time.Now()
	occupy(t, r)
	testenv.Succeeds(t, "the node's call", func() error {
		c, _ := newTestClient(t, d, "of-node1")
		_, _, err := call(t, c)
		return err
	})
	if waited := time.Since(began); waited >= firstCall {
		t.Errorf("the node got through only after %s, when the others' connections had timed out", waited)
	}
}

func TestNodeIsReviewedWhileOthersUseUpAllReviews(t *testing.T) {
	t.Parallel()
	d := newDirectory()
	r := startReplica(t, d, anyPort, 0)

	// The total stays used up, as in a flood of invalid tokens from many addresses.
	total := r.server.auth.allSources
	total.SetLimit(0)
	total.SetBurst(0)

	c, _ := newTestClient(t, d, "of-node1")
	testenv.Succeeds(t, "the node's call", func() error {
		_, _, err := call(t, c)
		return err
	})
	if r.server.auth.allowReview(netip.MustParseAddr("127.0.1.1")) {
		t.Error("an address that is no node's gets a review too")
	}
}

func TestReservedConnectionsAreBounded(t *testing.T) {
	nodes := newNodeAddresses()
	nodes.known.Store(&map[netip.Addr]bool{nodeIP: true})
	l := limit(nil, nodes)

	admitted := map[bool]int{}
	open := func(ip netip.Addr) {
		if c := l.admit(connFrom{ip: ip}); c != nil {
			admitted[ip == nodeIP]++
			t.Cleanup(func() { c.Close() })
		}
	}
	t.Cleanup(func() {
		if l.anonymous != 0 {
			t.Errorf("%d connections are counted after all were closed", l.anonymous)
		}
	})

	for i := range 2 * maxAnonymous {
		open(netip.MustParseAddr(fmt.Sprint("192.0.2.", i)))
	}
	for range maxAnonymous {
		open(nodeIP)
	}
	if admitted[false] != maxAnonymous || admitted[true] != reservedPerAddress {
		t.Errorf("others have %d connections, and the node %d", admitted[false], admitted[true])
	}
}
