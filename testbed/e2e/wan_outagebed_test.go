package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed"
)

const (
	// outageReset is the dead-backend timeout of the test-bed's Services.
	outageReset = 2 * time.Second
	// failoverTime is how soon connections must stop failing, or return.
	failoverTime = 3 * time.Second
	// attemptTimeout allows for two lost SYNs.
	attemptTimeout = 4 * time.Second
)

// outageBed has a backend on every node, and clients that keep opening connections.
type outageBed struct {
	*mesh
	nodes []string      // as CLUSTER/NODE
	rtt   time.Duration // between the clusters
	// services has each cluster's address of "all" and "proxied", which have all
	// backends, and of "west", which has west's.
	services map[string]map[string]netip.AddrPort
	clients  map[string]*outageClient
}

// outageClient is a pod on a node.
type outageClient struct {
	node, netns string
	sockets     *nodeSockets

	mu       sync.Mutex
	attempts []outageAttempt
}

// outageAttempt is one request on a new connection.
type outageAttempt struct {
	service, backend string
	began            time.Time
	err              error
}

func newOutageBed(m *mesh, clients ...string) *outageBed {
	m.Helper()
	b := &outageBed{mesh: m, services: map[string]map[string]netip.AddrPort{}, clients: map[string]*outageClient{}}
	for _, cluster := range []string{"east", "west"} {
		for _, node := range m.nodesOf(cluster) {
			b.nodes = append(b.nodes, cluster+"/"+node)
			m.pod(testbed.PodSpec{
				Cluster: cluster, Node: node, Name: "db-" + node, ReadyPort: backendPort,
				Labels:  map[string]string{"app": "db", "site": cluster},
				Command: []string{"clustermesh", "testbed", "serve", "--name", cluster + "/" + node},
			})
		}
		b.services[cluster] = map[string]netip.AddrPort{
			"all":     b.declare(cluster, "all", "app: db", ""),
			"proxied": b.declare(cluster, "proxied", "app: db", throughProxy),
			"west":    b.declare(cluster, "west", "site: west", ""),
		}
	}
	if len(clients) == 0 {
		clients = b.nodes
	}
	for _, name := range clients {
		cluster, node, _ := strings.Cut(name, "/")
		pod := "client-" + node
		m.pod(testbed.PodSpec{
			Cluster: cluster, Node: node, Name: pod, Labels: map[string]string{"app": "client"},
			Command: []string{"sleep", "infinity"},
		})
		b.clients[name] = &outageClient{
			node: name, netns: m.bed.Internals().PodNS(cluster, pod), sockets: m.nodeSockets(cluster, node),
		}
	}
	return b
}

func (b *outageBed) declare(cluster, name, selector, annotation string) netip.AddrPort {
	b.Helper()
	client := b.bed.Client(cluster, "node1")
	defer client.Close()
	results, err := client.ApplyServices(b.Context(), fmt.Appendf(nil, `{apiVersion: v1, kind: Service,
 metadata: {name: %s, annotations: {%s, %s, %s}}, spec: {selector: {%s}, ports: [{port: 80, targetPort: 8080}]}}`,
		name, global, deadTimeout(outageReset), annotation, selector))
	if err != nil {
		b.Fatal(err)
	}
	return netip.AddrPortFrom(addr(results[0].ClusterIPs[0]), 80)
}

// open sends a request on a new connection, and returns once the response begins.
func (b *outageBed) open(c *outageClient, service, path string) (net.Conn, *http.Response, error) {
	ctx, cancel := context.WithTimeout(b.Context(), attemptTimeout)
	defer cancel()
	cluster, _, _ := strings.Cut(c.node, "/")
	conn, err := c.sockets.dial(ctx, c.netns, "tcp4", b.services[cluster][service])
	if err != nil {
		return nil, nil, err
	}
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	conn.(*net.TCPConn).SetKeepAlive(false)
	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: db\r\n\r\n", path)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("status %s", response.Status)
	}
	if err != nil {
		conn.Close()
		return nil, nil, err
	}
	conn.SetDeadline(time.Time{})
	return conn, response, nil
}

// sendTraffic has each client try each Service at an interval, until the test ends.
func (b *outageBed) sendTraffic(interval time.Duration) {
	var running sync.WaitGroup
	b.Cleanup(running.Wait)
	for _, c := range b.clients {
		for service := range b.services["east"] {
			running.Go(func() {
				for wait.Sleep(b.Context(), interval) {
					running.Go(func() { b.try(c, service) })
				}
			})
		}
	}
}

func (b *outageBed) try(c *outageClient, service string) {
	a := outageAttempt{service: service, began: time.Now()}
	conn, response, err := b.open(c, service, "/")
	a.err = err
	if err == nil {
		a.backend = response.Header.Get(testbed.ServedByHeader)
		conn.Close()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.attempts = append(c.attempts, a)
}

// since returns the finished attempts that began after a time.
func (c *outageClient) since(t time.Time) []outageAttempt {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.attempts), func(a outageAttempt) bool { return a.began.Before(t) })
}

// settle waits until no connection has failed for quiet, and returns how long after
// the change the last failed one was opened. It ignores those for which excused
// returns true.
func (b *outageBed) settle(
	what string, change time.Time, quiet time.Duration, excused func(client, service string) bool,
) time.Duration {
	b.Helper()
	last := change
	problem := ""
	if !testenv.Poll(40*time.Second, func() bool {
		now := time.Now()
		for _, c := range b.clients {
			for _, a := range c.since(last) {
				if a.err != nil && a.began.After(last) && (excused == nil || !excused(c.node, a.service)) {
					last = a.began
					problem = fmt.Sprintf("%s to %s: %v", c.node, a.service, a.err)
				}
			}
		}
		return now.Sub(last) > quiet+attemptTimeout
	}) {
		b.Fatalf("%s: connections keep failing: %s\n%s", what, problem, b.statuses())
	}
	return last.Sub(change)
}

// awaitBackend returns how long after a change a client first used one of the nodes.
func (b *outageBed) awaitBackend(client, service string, change time.Time, nodes ...string) (took time.Duration) {
	b.Helper()
	testenv.Eventually(b, fmt.Sprint(client, " uses ", nodes), func() bool {
		attempts := b.clients[client].since(change)
		// An attempt is recorded when it ends, so this is not a retransmitted SYN.
		i := slices.IndexFunc(attempts, func(a outageAttempt) bool {
			return a.service == service && slices.Contains(nodes, a.backend)
		})
		if i >= 0 {
			took = attempts[i].began.Sub(change)
		}
		return i >= 0
	})
	return took
}

// holdIdle opens an idle connection from a client to each of the backends.
func (b *outageBed) holdIdle(client string, backends ...string) map[string]*held {
	b.Helper()
	all := map[string]*held{}
	testenv.Eventually(b, fmt.Sprint(client, " connects to ", backends), func() bool {
		conn, response, err := b.open(b.clients[client], "all", "/drip?n=2&ms=600000")
		if err != nil {
			return false
		}
		if backend := response.Header.Get(testbed.ServedByHeader); slices.Contains(backends, backend) && all[backend] == nil {
			all[backend] = b.hold(client+" to "+backend, func() error {
				_, err := io.ReadAll(response.Body)
				return err
			}, func() { conn.Close() })
		} else {
			conn.Close()
		}
		return len(all) == len(backends)
	})
	return all
}

func (b *outageBed) statusOf(name string) *api.Status {
	cluster, node, _ := strings.Cut(name, "/")
	client := b.bed.Client(cluster, node)
	defer client.Close()
	s, err := client.Status(b.Context())
	if err != nil {
		return &api.Status{Problems: []string{err.Error()}}
	}
	return s
}

// statuses describes the nodes whose status is not ok.
func (b *outageBed) statuses() (text string) {
	for _, node := range b.nodes {
		if s := b.statusOf(node); !s.OK || len(s.Degraded) > 0 {
			text += fmt.Sprintf("%s: %q\n", node, slices.Concat(s.Problems, s.Degraded))
		}
	}
	return text
}

func (b *outageBed) partition(all ...testbed.Partition) {
	b.Helper()
	for _, p := range all {
		p.Loss = 100
		if err := b.bed.Partition(b.Context(), p); err != nil {
			b.Fatal(err)
		}
	}
}

func (b *outageBed) heal(x, y string) {
	b.Helper()
	if err := b.bed.Heal(b.Context(), x, y); err != nil {
		b.Fatal(err)
	}
}

func udpBlocked(a, b string, ports ...uint16) (all []testbed.Partition) {
	for _, port := range ports {
		all = append(all, testbed.Partition{A: a, B: b, Port: testbed.Port{Protocol: l4.UDP, Number: port}})
	}
	return all
}

// tunnelBlocked blocks both of WireGuard's ports.
func tunnelBlocked(a, b string) []testbed.Partition { return udpBlocked(a, b, 51871, 51872) }

// nodesAt returns the nodes of a cluster, or the one that is named.
func (b *outageBed) nodesAt(place string) []string {
	return slices.DeleteFunc(slices.Clone(b.nodes), func(n string) bool {
		return n != place && !strings.HasPrefix(n, place+"/")
	})
}
