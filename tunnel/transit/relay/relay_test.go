package relay_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/relay"
)

func TestDatagramsArriveFromTheSendersEndpoint(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	for _, transport := range []string{transit.UDP, transit.TCP, transit.UDP} {
		p.balancer.change(func() { p.balancer.blockUDP = transport == transit.TCP })
		p.awaitTransport(t, transport)
		for _, a := range p.west.nodes {
			for _, b := range p.east.nodes {
				for i, size := range []int{32, 148, 1424, 8000} {
					from := a
					to := b
					slot := uint8(i % 2)
					toSlot := uint8(i / 2)
					if size == 1424 {
						from = b
						to = a
					}
					testenv.Eventually(t, "a datagram arrives over "+transport, func() bool {
						sent := datagram(size)
						from.send(slot, to, toSlot, sent)
						source, ok := to.receive(toSlot, sent, time.Second)
						if want := to.client.Endpoint(from.name(), slot); ok && source != want {
							t.Errorf("a datagram of %v came from %s, want %s", from.name(), source, want)
						}
						return ok
					})
				}
			}
		}
		if transport == transit.TCP {
			testenv.Eventually(t, "the status says why UDP is not used", func() bool {
				return strings.Contains(p.west.nodes[0].client.Status().Peer("east").Error, "no response over UDP")
			})
		}
	}
}

func TestTrafficSurvivesTheLossOfATransitNode(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	for _, n := range p.east.nodes[:2] {
		p.balancer.change(func() { p.balancer.silent[n.exposed()] = true })
		p.awaitTraffic(t)
		p.balancer.change(func() { clear(p.balancer.silent) })
	}
	for _, n := range slices.Concat(p.west.nodes[:2], p.east.nodes[:2]) {
		n.stop()
		p.awaitTraffic(t)
		n.start()
		testenv.Eventually(t, "it is back", func() bool { return n.client.Up("east") || n.client.Up("west") })
	}
	p.awaitLinks(t)
}

func TestLostLinkIsReportedAndHeals(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	changed := p.west.nodes[2].client.Changed()
	p.balancer.change(func() {
		for _, backend := range p.balancer.backends {
			p.balancer.silent[backend] = true
		}
	})
	p.awaitTransport(t, "")
	<-changed
	if status := p.west.nodes[2].client.Status().Peer("east"); status.Up || !strings.Contains(status.Error, "link") {
		t.Errorf("status without a link: %+v", status)
	}
	p.balancer.change(func() { clear(p.balancer.silent) })
	p.awaitTraffic(t)
}

func TestExpiredMappingsAndNewAddressesHeal(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	p.west.peers[p.east].Transport = transit.UDP // TCP must not hide a failure.
	p.west.configure()
	testenv.Eventually(t, "the TCP links are closed", func() bool {
		return !slices.ContainsFunc(slices.Concat(p.west.nodes[0].client.Status().Peer("east").Links,
			p.west.nodes[1].client.Status().Peer("east").Links),
			func(l transit.LinkStatus) bool { return l.Transport == transit.TCP && !l.Control })
	})
	p.balancer.expire()
	p.awaitTraffic(t)

	moved := newBalancer(t, p.balancer.backends...)
	p.balancer.change(func() { p.balancer.blockUDP = true })
	_, port, _ := net.SplitHostPort(moved.address.String())
	p.west.peers[p.east].Addresses = []string{p.balancer.address.String(), "localhost:" + port}
	p.west.configure()
	p.awaitTraffic(t)
}

// A transit node whose agent is down does not learn of new nodes.
func TestStaleTransitNodeHandsOver(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	stale := p.east.nodes[0]
	cfg := stale.config()
	cfg.Nodes = cfg.Nodes[:2]
	must(t, stale.client.Configure(cfg))
	p.balancer.change(func() { p.balancer.silent[p.east.nodes[1].exposed()] = true })
	testenv.Eventually(t, "the stale transit node rejects node3", func() bool {
		return !p.east.nodes[2].client.Status().Relays[0].Up
	})
	probe := datagram(200)
	testenv.Eventually(t, "a datagram reaches node3", func() bool { return p.west.nodes[2].delivers(p.east.nodes[2], probe) })
}

func TestStreamsReachOnlyConfiguredServices(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	other := serve(t, "other")
	for _, c := range []*cluster{p.east, p.west} {
		c.services = map[transit.Service][]string{
			transit.Store:      {serve(t, c.name+"-etcd1"), serve(t, c.name+"-etcd2")},
			transit.PeeringAPI: {serve(t, c.name+"-api")},
		}
		c.configure()
	}
	for _, ends := range [][2]*cluster{{p.east, p.west}, {p.west, p.east}} {
		client := ends[0].nodes[2].client
		to := ends[1]
		for want, target := range map[string]transit.Target{
			"-etcd2": {Cluster: to.name, Service: transit.Store, Address: to.services[transit.Store][1]},
			"-api":   {Cluster: to.name, Service: transit.PeeringAPI, Address: other},
		} {
			var stream net.Conn
			// On a busy machine, a service's next address may win the race.
			testenv.Succeeds(t, "the requested address", func() (err error) {
				stream, err = client.Dial(t.Context(), target)
				must(t, err)
				switch got := serverOf(t, stream); got {
				case to.name + want:
					return nil
				case to.name + "-etcd1":
					stream.Close()
					return fmt.Errorf("%+v reached %s", target, got)
				default:
					t.Fatalf("%+v reached %s", target, got)
					return nil
				}
			})
			sent := datagram(2 << 20) // More than a stream's window.
			go stream.Write(sent)
			got, err := io.ReadAll(io.LimitReader(stream, int64(len(sent))))
			if err != nil || !bytes.Equal(got, sent) {
				t.Errorf("%+v echoed %d bytes: %v", target, len(got), err)
			}
			stream.Close()
		}
	}
	testenv.Eventually(t, "closed streams are released", func() bool {
		return !slices.ContainsFunc(p.east.nodes, func(n *node) bool {
			return n.client.Status().Peer("west").Streams > 0
		})
	})
	_, err := p.west.nodes[2].client.Dial(t.Context(), transit.Target{Cluster: "east", Service: "ssh", Address: other})
	if err == nil || !strings.Contains(err.Error(), `no address for the service "ssh"`) {
		t.Errorf("dialing an unknown service: %v", err)
	}
}

func TestGuests(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "east", 1, 1, 1, true)
	valid := secret()
	expired := secret()
	endpoint := c.nodes[0].exposed().String()
	c.guests = []transit.Guest{
		{Key: valid, Expires: time.Now().Add(time.Hour)}, {Key: expired, Expires: time.Now().Add(-time.Second)},
	}
	c.services = map[transit.Service][]string{transit.PeeringAPI: {serve(t, "api")}}
	c.configure()
	testenv.Eventually(t, "the guest is admitted", func() bool {
		tcp, udp := transit.Check(t.Context(), endpoint, valid)
		return tcp == nil && udp == nil
	})
	stream, err := transit.DialGuest(t.Context(), endpoint, valid)
	must(t, err)
	if got := serverOf(t, stream); got != "api" {
		t.Errorf("a guest reached %s", got)
	}
	for _, key := range [][]byte{expired, secret()} {
		if _, err := transit.DialGuest(t.Context(), endpoint, key); !errors.Is(err, transit.ErrRejected) {
			t.Errorf("dialing with a bad key: %v", err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if tcp, udp := transit.Check(ctx, endpoint, expired); tcp == nil || udp == nil ||
		!strings.Contains(udp.Error(), "no response over UDP") {
		t.Errorf("checking an expired key: TCP %v, UDP %v", tcp, udp)
	}
}

func TestKeysCanBeReplacedAndRemoved(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	p.east.services = map[transit.Service][]string{transit.Store: {serve(t, "etcd")}}
	east := p.east.peers[p.west]
	west := p.west.peers[p.east]
	replaced := time.Now()
	keys := [][]byte{secret(), east.Keys[0]}
	east.Keys = keys
	west.Keys = keys
	p.east.configure()
	p.west.configure()
	testenv.Eventually(t, "pod traffic has moved to the new key", func() bool {
		links := p.west.nodes[0].client.Status().Peer("east").Links
		return !slices.ContainsFunc(links, func(l transit.LinkStatus) bool {
			return !l.Control && l.Since.Before(replaced)
		})
	})
	east.Keys = keys[:1]
	west.Keys = keys[:1]
	p.east.configure()
	p.west.configure()
	p.awaitTraffic(t)
	testenv.Eventually(t, "no link has the old key", func() bool {
		return !slices.ContainsFunc(slices.Concat(p.west.nodes[0].client.Status().Peer("east").Links,
			p.west.nodes[1].client.Status().Peer("east").Links),
			func(l transit.LinkStatus) bool { return l.Since.Before(replaced) })
	})
	stream, err := p.west.nodes[2].client.Dial(t.Context(), transit.Target{Cluster: "east", Service: transit.Store})
	must(t, err)
	serverOf(t, stream)

	delete(p.east.peers, p.west)
	p.east.configure()
	if _, err := io.ReadAll(stream); err != nil {
		t.Errorf("the stream of a disconnected peer did not end: %v", err)
	}
	testenv.Eventually(t, "west is rejected", func() bool {
		status := p.west.nodes[0].client.Status().Peer("east")
		return !status.Up && strings.Contains(status.Error, transit.ErrRejected.Error())
	})
}

// Userspace WireGuard on one side, and the forwarder on the other.
func TestBind(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	a := p.west.nodes[2]
	b := p.east.nodes[2]
	bind := relay.NewBind(conn.NewDefaultBind(), a.dir, 1, slog.New(slog.DiscardHandler))
	receivers, _, err := bind.Open(0)
	must(t, err)
	defer bind.Close()
	type arrival struct {
		from string
		data []byte
	}
	arrivals := make(chan arrival, 1024)
	ended := make(chan error, 1)
	go func() {
		buffers := make([][]byte, bind.BatchSize())
		sizes := make([]int, bind.BatchSize())
		sources := make([]conn.Endpoint, bind.BatchSize())
		for i := range buffers {
			buffers[i] = make([]byte, 2000)
		}
		for {
			n, err := receivers[len(receivers)-1](buffers, sizes, sources)
			if err != nil {
				ended <- err
				return
			}
			for i := range n {
				arrivals <- arrival{sources[i].DstToString(), bytes.Clone(buffers[i][:sizes[i]])}
			}
		}
	}()
	to, err := bind.ParseEndpoint(a.client.Endpoint(b.name(), 0).String())
	must(t, err)
	testenv.Eventually(t, "the bind receives", func() bool {
		sent := datagram(100)
		b.send(0, a, 1, sent)
		select {
		case got := <-arrivals:
			return got.from == to.DstToString() && bytes.Equal(got.data, sent)
		case <-time.After(time.Second):
			return false
		}
	})
	// Sizes change within the batch, which splits it into several runs.
	var batch [][]byte
	for _, size := range slices.Concat(slices.Repeat([]int{1424}, 50), []int{600, 1424, 32, 32, 1424}) {
		batch = append(batch, datagram(size))
	}
	testenv.Eventually(t, "a whole batch arrives in order", func() bool {
		must(t, bind.Send(batch, to))
		return !slices.ContainsFunc(batch, func(sent []byte) bool {
			from, ok := b.receive(0, sent, time.Second)
			return !ok || from != b.client.Endpoint(a.name(), 1)
		})
	})
	must(t, bind.Close())
	if err := <-ended; !errors.Is(err, net.ErrClosed) {
		t.Errorf("receiving after Close: %v", err)
	}
}
