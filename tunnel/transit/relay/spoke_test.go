package relay_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/transit"
)

// star is a hub, east, with two transit nodes, and two clusters that dial it.
type star struct{ east, west, north *cluster }

// newStar has nobody's consent yet.
func newStar(t *testing.T) star {
	s := star{
		east: newCluster(t, "east", 1, 2, 2, true), west: newCluster(t, "west", 2, 2, 1, false),
		north: newCluster(t, "north", 3, 1, 1, false),
	}
	for _, c := range []*cluster{s.east, s.west, s.north} {
		c.services = map[transit.Service][]string{
			transit.Store: {serve(t, c.name+"-etcd")}, transit.PeeringAPI: {serve(t, c.name+"-api")},
		}
	}
	for _, c := range []*cluster{s.west, s.north} {
		join(c, s.east, s.east.nodes[0].exposed().String())
		c.peers[s.east].Addresses = append(c.peers[s.east].Addresses, s.east.nodes[1].exposed().String())
		c.configure()
	}
	return s
}

func (s star) allow(c *cluster, allowed bool) {
	s.east.peers[c].Spoke = allowed
	s.east.configure()
}

// connect configures from to reach to through the hub, under an ID that is not the hub's.
func (s star) connect(from, to *cluster) {
	from.peers[to] = &transit.Peer{Cluster: to.name, ID: 10 + to.id, Hub: "east"}
	from.configure()
}

func (s star) agree() {
	s.allow(s.west, true)
	s.allow(s.north, true)
	s.connect(s.west, s.north)
	s.connect(s.north, s.west)
}

// client is west's node that is not a transit node.
func (s star) client() *node { return s.west.nodes[1] }

func (s star) awaitTraffic(t *testing.T) {
	t.Helper()
	testenv.Eventually(t, "datagrams cross the hub", exchanges(s.client(), s.north.nodes[0]))
}

func (s star) awaitState(t *testing.T, state, text string) {
	t.Helper()
	testenv.Eventually(t, "the path is "+state+": "+text, func() bool {
		p := s.client().client.Status().Peer("north")
		return p.Hub == "east" && p.HubState == state && p.Up == (state == transit.HubUp) && strings.Contains(p.Error, text)
	})
}

func (n *node) awaitStream(target transit.Target) (conn net.Conn) {
	n.t.Helper()
	testenv.Eventually(n.t, "a stream opens", func() bool {
		var err error
		conn, err = n.client.Dial(n.t.Context(), target)
		return err == nil
	})
	return conn
}

func (n *node) awaitRejection(target transit.Target, text string) (rejection error) {
	n.t.Helper()
	testenv.Eventually(n.t, "a stream is rejected with: "+text, func() bool {
		ctx, cancel := context.WithTimeout(n.t.Context(), time.Second)
		defer cancel()
		conn, err := n.client.Dial(ctx, target)
		if err == nil {
			conn.Close()
		}
		rejection = err
		return err != nil && strings.Contains(err.Error(), text)
	})
	return rejection
}

var (
	northAsGuest = transit.Target{Cluster: "east", Service: transit.Onward, Address: "north"}
	northEtcd    = transit.Target{Cluster: "north", Service: transit.Store}
)

func TestHubNeedsTheConsentOfAllThree(t *testing.T) {
	t.Parallel()
	s := newStar(t)
	s.client().awaitRejection(northAsGuest, "run in east: clustermesh hub allow west")
	s.allow(s.west, true)
	s.client().awaitRejection(northAsGuest, "run in east: clustermesh hub allow north")
	s.allow(s.north, true)
	s.client().awaitRejection(northAsGuest, "token create --via east")

	s.north.guests = []transit.Guest{{Key: secret(), Expires: time.Now().Add(time.Hour), Hub: "east"}}
	s.north.configure()
	if got := serverOf(t, s.client().awaitStream(northAsGuest)); got != "north-api" {
		t.Errorf("a guest reached %s", got)
	}

	// An offer opens the peering API, but neither etcd nor WireGuard.
	s.connect(s.west, s.north)
	if err := s.client().awaitRejection(northEtcd, "accepts no new cluster"); !errors.Is(err, transit.ErrNoOffer) {
		t.Errorf("the kind of the rejection is lost on the way: %v", err)
	}
	s.awaitState(t, transit.HubUp, "")
	if s.client().reaches(s.north.nodes[0]) {
		t.Error("a datagram reached a cluster that is not connected")
	}

	s.connect(s.north, s.west)
	s.awaitTraffic(t)
	watch := s.client().awaitStream(northEtcd)
	if got := serverOf(t, watch); got != "north-etcd" {
		t.Errorf("a stream to north's etcd reached %s", got)
	}

	s.allow(s.north, false)
	if _, err := io.Copy(io.Discard, watch); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a stream outlived the hub's consent: %v", err)
	}
	s.awaitState(t, transit.HubDenied, "clustermesh hub allow north")
	testenv.Eventually(t, "datagrams stop", func() bool {
		return !s.client().reaches(s.north.nodes[0]) && !s.north.nodes[0].reaches(s.client())
	})
	s.allow(s.north, true)
	s.awaitTraffic(t)
}

// West connects again, and north replaces the record that it still has.
func TestConnectThroughHubOutlivesAStaleRecord(t *testing.T) {
	t.Parallel()
	s := newStar(t)
	s.north.guests = []transit.Guest{{Key: secret(), Expires: time.Now().Add(time.Hour), Hub: "east"}}
	s.agree()
	watch := s.client().awaitStream(northEtcd)
	join := s.client().awaitStream(northAsGuest)
	serverOf(t, watch)
	serverOf(t, join)

	delete(s.north.peers, s.west)
	s.north.configure()
	if _, err := io.Copy(io.Discard, watch); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a stream to etcd outlived the record: %v", err)
	}
	_, err := io.WriteString(join, "echo\n")
	must(t, err)
	if got := serverOf(t, join); got != "echo" {
		t.Errorf("the response is %q", got)
	}
}

func TestHubKeepsTheSourceOfDatagrams(t *testing.T) {
	t.Parallel()
	for _, transport := range []string{transit.UDP, transit.TCP} {
		t.Run(transport, func(t *testing.T) {
			s := newStar(t)
			s.north.peers[s.east].Transport, s.east.peers[s.north].Transport = transport, transport
			s.agree()
			from := s.north.nodes[0]
			to := s.client()
			testenv.Eventually(t, "a datagram arrives", func() bool {
				sent := datagram(1400)
				from.send(1, to, 0, sent)
				source, arrived := to.receive(0, sent, 100*time.Millisecond)
				// East has a node of the same name.
				if want := to.client.Endpoint(from.name(), 1); arrived && source != want {
					t.Errorf("it came from %s, want %s", source, want)
				}
				return arrived
			})
			s.awaitTraffic(t)
			testenv.Eventually(t, "the status has the slower transport, and the hub has counted", func() bool {
				var relayed uint64
				for _, n := range s.east.nodes {
					relayed += n.client.Status().Peer("north").RelayedFromBytes
				}
				return relayed >= 1400 && to.client.Status().Peer("north").Transport == transport
			})
		})
	}
}

func TestHubFailuresAreToldApart(t *testing.T) {
	t.Parallel()
	s := newStar(t)
	s.agree()
	for _, n := range s.east.nodes {
		s.awaitTraffic(t)
		n.stop()
		s.awaitTraffic(t)
		n.start()
	}
	s.north.nodes[0].stop()
	s.awaitState(t, transit.HubPeerUnreachable, "the hub east responds, but has no link to north")
	for _, n := range s.east.nodes {
		n.stop()
	}
	s.awaitState(t, transit.HubUnreachable, "nothing is known about north")
	s.north.nodes[0].start()
	s.east.nodes[1].start()
	s.awaitState(t, transit.HubUp, "")
	s.awaitTraffic(t)
}
