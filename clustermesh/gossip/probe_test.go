package gossip

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"causeway/identity"
	testport "causeway/internal/dev/testenv/port"
)

// Known nodes get equally sized responses on both ports, up to 100 per second.
// Other hosts get none.
func TestProbeAnswers(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := newMesh(t)
		n := m.add("east/n1")
		m.add("west/n1")
		m.start()
		stranger := netip.MustParseAddr("203.0.113.9")
		friend := netip.MustParseAddr("198.51.100.7") // in a cluster that is not a peer
		n.SetNodes(append(m.rows(), identity.Node{Cluster: "south", Name: "n1", Address: friend}))
		ask := func(from netip.Addr, port uint16, packets int, packet []byte) (answers int) {
			socket := m.net.open(netip.AddrPortFrom(from, 4711), nil)
			for range packets {
				_, _ = socket.WriteToAddress(packet, memberlist.Address{
					Addr: netip.AddrPortFrom(n.row.Address, port).String(),
				})
			}
			time.Sleep(100 * time.Millisecond)
			for {
				select {
				case p := <-socket.packets:
					if string(p.Buf) != string(probePacket(probeKindResponse, packet[9], packet[10:])) {
						t.Errorf("answer %q", p.Buf)
					}
					answers++
				default:
					return answers
				}
			}
		}
		nonce := []byte("0123456789012345678901")
		question := probePacket(probeKindRequest, 1, nonce)
		for _, c := range []struct {
			what    string
			from    netip.Addr
			port    uint16
			packet  []byte
			sent    int
			answers int
		}{
			{"a node", friend, 7956, question, 1, 1},
			{"the mesh's port", friend, 7957, question, 1, 1},
			{"a stranger", stranger, 7956, question, 3, 0},
			{"an answer", friend, 7956, probePacket(probeKindResponse, 1, nonce), 1, 0},
			{"too long", friend, 7956, append(question, 0), 1, 0},
			{"too short", friend, 7956, question[:31], 1, 0},
			{"many", friend, 7956, question, 500, 98}, // two responses were already sent in this second
		} {
			if got := ask(c.from, c.port, c.sent, c.packet); got != c.answers {
				t.Errorf("%s: %d answers, want %d", c.what, got, c.answers)
			}
		}
		time.Sleep(time.Second)
		if ask(friend, 7957, 1, question) != 1 {
			t.Error("no answer a second later")
		}
		m.checkNoFailures()
	})
}

// TestProbe uses real UDP sockets, with IPv4 and IPv6.
func TestProbe(t *testing.T) {
	t.Run("IPv4", func(t *testing.T) { testProbe(t, "127.0.0.2", "127.0.0.3") })
	t.Run("IPv6", func(t *testing.T) { testProbe(t, "::1", "::1") })
}

func testProbe(t *testing.T, from, to string) {
	m := newMesh(t)
	asks := m.add("east/n1")
	answers := m.add("west/n1")
	asks.Address = netip.MustParseAddr(from)
	answers.Address = netip.MustParseAddr(to)
	answers.Port = testport.Claim(t)
	answers.Gossip.transport = nil
	answers.run()
	m.eventually("the port is open", func() string {
		if len(answers.Overview().Pools) == 0 {
			return "no pool"
		}
		return ""
	})
	open := netip.AddrPortFrom(answers.Address, answers.Port)

	silent, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := asks.Probe(silent, open); !errors.Is(err, context.DeadlineExceeded) ||
		!strings.Contains(err.Error(), from) {
		t.Errorf("a stranger: %v", err)
	}
	answers.SetNodes([]identity.Node{{Cluster: "east", Name: "n1", Address: asks.Address}})
	ctx, stop := context.WithTimeout(t.Context(), 10*time.Second)
	defer stop()
	rtt, err := asks.Probe(ctx, open)
	if err != nil || rtt <= 0 || rtt > 5*time.Second {
		t.Errorf("%v, %v", rtt, err)
	}
	t.Logf("round trip %v", rtt)
	// The kernel need not send an ICMP error for every packet.
	for range 5 {
		closed := netip.AddrPortFrom(answers.Address, testport.Claim(t))
		_, err = asks.Probe(t.Context(), closed)
		if errors.Is(err, ErrNobodyListens) {
			return
		}
	}
	t.Errorf("a closed port: %v", err)
}
