package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/companion"
	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/tunnel/transit"
)

// relayed is a test-bed in which west dials east's load balancer. In both
// clusters, node1 and node2 are the transit nodes, and node3 has a pod.
type relayed struct {
	*mesh
	east, west *testbed.PodStatus
}

func newRelayed(t *testing.T, o testbed.Options) *relayed {
	t.Helper()
	o.Nodes = 3
	o.NATOf = map[string]testbed.NAT{"east": testbed.NATLoadBalancer, "west": testbed.NATDialOut}
	r := &relayed{mesh: behindNAT(t, o)}
	r.east, r.west = r.server("east", "node3", "shop"), r.server("west", "node3", "shop")
	r.connect("east", "west")
	r.talk(r.west, r.east)
	return r
}

func (m *mesh) transitOn(node string) transit.Status {
	m.Helper()
	if s := askAgent(m, node, func(c *api.Client) (*api.Status, error) { return c.Status(m.Context()) }).Transit; s != nil {
		return *s
	}
	return transit.Status{}
}

// transitPID returns a node's transit process, or 0.
func (m *mesh) transitPID(cluster, node string) int {
	m.Helper()
	pid, err := companion.Serving(transit.Socket(m.bed.Internals().Path(cluster, node, "state", "transit")))
	if err != nil {
		m.Fatal(err)
	}
	return pid
}

// waitRedundant waits until all transit nodes are linked to each other over a
// transport, and the pods' nodes use it.
func (r *relayed) waitRedundant(transport string) {
	r.Helper()
	for cluster, peer := range map[string]string{"east": "west", "west": "east"} {
		for _, node := range []string{"node1", "node2", "node3"} {
			r.eventually(cluster+"/"+node+" has redundant paths over "+transport, func() string {
				status := r.transitOn(cluster + "/" + node)
				remotes := map[string]bool{}
				p := status.Peer(peer)
				for _, link := range p.Links {
					if link.Up && !link.Control && link.Transport == transport {
						remotes[link.Remote] = true
					}
				}
				if p.Transport != transport || len(p.Via) != 2 || (status.Relay && len(remotes) != 2) {
					return fmt.Sprintf("%+v", status)
				}
				return ""
			})
		}
	}
}

// connectPods opens a TCP connection between two pods, and returns both ends.
func (m *mesh) connectPods(from, to *testbed.PodStatus) (client, server net.Conn) {
	m.Helper()
	var listener net.Listener
	err := host.InNS(m.bed.Internals().PodNS(to.Cluster, to.Name), func() (err error) {
		listener, err = net.Listen("tcp4", ":0")
		return err
	})
	if err != nil {
		m.Fatal(err)
	}
	defer listener.Close()
	at := netip.AddrPortFrom(m.peerOf(from.Cluster, to.Cluster).Aliases.Local(to.Address), uint16(listener.Addr().(*net.TCPAddr).Port))
	if client, err = m.bed.Internals().DialIn(m.Context(), m.bed.Internals().PodNS(from.Cluster, from.Name), "tcp", at.String()); err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() { client.Close() })
	if server, err = listener.Accept(); err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() { server.Close() })
	return client, server
}

// echoes is traffic on long-lived connections. Any error fails the test.
type echoes struct {
	m     *mesh
	bytes atomic.Int64
	stop  func()

	mu sync.Mutex
	// last has each connection's last response, and stall the longest gap.
	last  []time.Time
	stall time.Duration
}

// echo sends a marker back and forth on connections in both directions: small
// requests on most, and 32 KiB on two.
func (m *mesh) echo(a, b *testbed.PodStatus, marker string) *echoes {
	m.Helper()
	sizes := []int{64, 64, 1000, 1000, 32 << 10, 32 << 10}
	e := &echoes{m: m, last: make([]time.Time, len(sizes))}
	ctx, cancel := context.WithCancel(context.Background())
	var clients sync.WaitGroup
	for i, size := range sizes {
		client, server := m.connectPods(a, b)
		a, b = b, a
		go io.Copy(struct{ io.Writer }{server}, server)
		request := bytes.Repeat([]byte(marker), size/len(marker)+1)
		clients.Go(func() {
			if err := e.run(ctx, i, client, request); err != nil {
				m.Errorf("connection %d broke: %v", i, err)
			}
		})
	}
	e.stop = func() {
		cancel()
		clients.Wait()
	}
	m.Cleanup(e.stop)
	e.across("the start", func() {})
	return e
}

func (e *echoes) run(ctx context.Context, i int, conn net.Conn, request []byte) error {
	for response := make([]byte, len(request)); wait.SleepErr(ctx, 10*time.Millisecond) == nil; {
		err := conn.SetDeadline(time.Now().Add(time.Minute))
		if err == nil {
			_, err = conn.Write(request)
		}
		if err == nil {
			_, err = io.ReadFull(conn, response)
		}
		if err == nil && !bytes.Equal(request, response) {
			err = errors.New("the response differs from the request")
		}
		if err != nil {
			return err
		}
		e.bytes.Add(int64(2 * len(request)))
		e.mu.Lock()
		if now := time.Now(); !e.last[i].IsZero() {
			e.stall = max(e.stall, now.Sub(e.last[i]))
		}
		e.last[i] = time.Now()
		e.mu.Unlock()
	}
	return nil
}

// across injects a fault, waits until every connection works a second after it,
// and returns the longest stall.
func (e *echoes) across(what string, fault func()) (stall time.Duration) {
	e.m.Helper()
	e.mu.Lock()
	e.stall = 0
	e.mu.Unlock()
	fault()
	after := time.Now().Add(time.Second)
	e.m.eventually("responses after "+what, func() string {
		e.mu.Lock()
		defer e.mu.Unlock()
		for i, last := range e.last {
			if last.Before(after) {
				return fmt.Sprintf("connection %d has had none for %s", i, time.Since(last))
			}
		}
		stall = e.stall
		return ""
	})
	return stall
}

func (m *mesh) inject(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

// Every transit node loses power in turn, so the one in use is among them.
func TestTransitNodeKill(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	parallel(t)
	for _, transport := range []string{transit.UDP, transit.TCP} {
		t.Run(transport, func(t *testing.T) {
			r := newRelayed(t, testbed.Options{BlockUDP: transport == transit.TCP})
			r.waitRedundant(transport)
			load := r.echo(r.west, r.east, newMarker())
			for _, cluster := range []string{"east", "west"} {
				for _, node := range []string{"node1", "node2"} {
					victim := testbed.Victim{Kind: "node", Cluster: cluster, Node: node}
					began := time.Now()
					what := fmt.Sprintf("killing the transit node %s/%s over %s", cluster, node, transport)
					promiseWithin(t, "the stall from "+what, load.across(what, func() { r.kill(victim) }), time.Second)
					for _, on := range []string{"east/node3", "west/node3"} {
						r.waitPrinted(on, fmt.Sprintf("node %s/%s is ", cluster, node), "status", "--verbose")
					}
					promiseWithin(t, "the stall from its return", load.across("its return", func() {
						r.start(victim)
						r.waitRedundant(transport)
					}), time.Second)
					r.waitHealthy("east", "west")
					for _, on := range []string{"east/node3", "west/node3"} {
						for _, change := range r.membersOn(on).Transitions {
							if change.At.After(began) && change.Subject != cluster+"/"+node {
								t.Errorf("after %s, %s has seen %+v", what, on, change)
							}
						}
					}
				}
			}
		})
	}
}

// A capture of all interfaces of the transit nodes, including loopback and
// WireGuard, has the relayed traffic but none of its plaintext.
func TestTransitNodesSeeNoPlaintext(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	r := newRelayed(t, testbed.Options{})
	r.waitRedundant(transit.UDP)
	own := r.server("east", "node1", "own")
	r.talk(r.west, own)

	secret := newMarker()
	visible := newMarker()
	var captured, leaked, control atomic.Int64
	var taps []*tap
	for _, cluster := range []string{"east", "west"} {
		for _, node := range []string{"node1", "node2"} {
			tap, err := newTap(r.bed.Internals().NodeNS(cluster, node), func(packet []byte) {
				captured.Add(int64(len(packet)))
				leaked.Add(int64(bytes.Count(packet, []byte(secret))))
				control.Add(int64(bytes.Count(packet, []byte(visible))))
			})
			r.inject(err)
			taps = append(taps, tap)
		}
	}
	load := r.echo(r.west, r.east, secret)
	load.across("blocking UDP", func() {
		r.inject(r.bed.BlockUDP(t.Context(), "west", true))
		r.waitRedundant(transit.TCP)
	})
	sent := load.bytes.Load()
	// A transit node's own pod shows that the capture would find plaintext.
	r.echo(r.west, own, visible)
	for _, tap := range taps {
		if missed, err := tap.stop(); err != nil || missed > 0 {
			t.Errorf("the capture missed %d packets: %v", missed, err)
		}
	}
	t.Logf("pods sent %d bytes; the transit nodes received %d, with the marker %d times, and their own pod's %d times", sent, captured.Load(), leaked.Load(), control.Load())
	if leaked.Load() > 0 || control.Load() == 0 || captured.Load() < 2*sent {
		t.Error("want all bytes twice, without the marker, and the own pod's marker")
	}
}

func TestTransitHeals(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	parallel(t)
	r := newRelayed(t, testbed.Options{})
	ctx := t.Context()
	r.waitRedundant(transit.UDP)
	load := r.echo(r.west, r.east, newMarker())
	heals := func(what string, within time.Duration, then string, fault func()) {
		t.Helper()
		promiseWithin(t, "the stall from "+what, load.across(what, fault), within)
		if then != "" {
			r.waitRedundant(then)
		}
	}
	heals("expired NAT mappings", time.Second, transit.UDP, func() { r.inject(r.bed.ExpireNAT(ctx, "west")) })
	heals("blocking UDP", 2*time.Second, transit.TCP, func() { r.inject(r.bed.BlockUDP(ctx, "west", true)) })
	heals("expired NAT mappings without UDP", 4*time.Second, transit.TCP, func() { r.inject(r.bed.ExpireNAT(ctx, "west")) })
	heals("unblocking UDP", time.Second, transit.UDP, func() { r.inject(r.bed.BlockUDP(ctx, "west", false)) })
	for _, node := range []string{"node1", "node2"} {
		heals("killing a transit process", time.Second, transit.UDP, func() { r.kill(testbed.Victim{Kind: "transit", Cluster: "east", Node: node}) })
	}

	heals("a lower path MTU", 5*time.Second, transit.UDP, func() { r.inject(r.bed.SetMTU(ctx, "east", "west", 1400)) })

	// The transit processes need neither agents nor etcd, even to find a new address.
	var down []testbed.Victim
	before := map[testbed.Victim]int{}
	for _, cluster := range []string{"east", "west"} {
		down = append(down, testbed.Victim{Kind: "kvstore", Cluster: cluster})
		for _, node := range r.nodesOf(cluster) {
			agent := testbed.Victim{Kind: "agent", Cluster: cluster, Node: node}
			down, before[agent] = append(down, agent), r.transitPID(cluster, node)
		}
	}
	heals("killing all agents and etcds", time.Second, "", func() {
		for _, v := range down {
			r.kill(v)
		}
	})
	// Go's resolver rereads the test-bed's hosts file every 5 s.
	heals("a new load balancer address", 15*time.Second, "", func() { r.inject(r.bed.MoveBalancer(ctx, "east")) })
	heals("starting them", time.Second, transit.UDP, func() {
		for _, v := range down {
			r.start(v)
		}
		r.waitHealthy("east", "west")
	})
	for agent, pid := range before {
		if now := r.transitPID(agent.Cluster, agent.Node); now != pid || pid == 0 {
			t.Errorf("%v has the transit process %d, want %d as before", agent, now, pid)
		}
	}
}
