package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/flow"
	"causeway/testbed"
	"causeway/testbed/internal/host"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// Targets for the overhead of flows at costRate new connections per second.
const (
	costRate      = 1000
	costCPUShare  = 0.02
	costMegabytes = 20
	// costGrowth is how many MB an agent may grow under a constant overload.
	costGrowth = 3
)

// TestFlowsCost compares agents with flows on and off under the same load, at the
// same time. Only a run that measures uses the full durations and applies the limits.
func TestFlowsCost(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Measures(t)
	period := time.Second
	if measurePromises {
		period = 20 * time.Second
	}
	b := newPolicyBed(t, testbed.Options{Encryption: identity.EncryptOff})
	on := b.costPair("node1", true)
	off := b.costPair("node2", false)

	b.connectAt(costRate, period, (*costPair).connect, on, off) // fills the buffers
	before := [2][2]agentUsage{on.usage(), off.usage()}
	began := time.Now()
	b.connectAt(costRate, period, (*costPair).connect, on, off)
	after := [2][2]agentUsage{on.usage(), off.usage()}
	took := time.Since(began)
	for end, role := range []string{"client's node", "server's node"} {
		with := after[0][end]
		without := after[1][end]
		share := func(i int) float64 { return 100 * (after[i][end].cpu - before[i][end].cpu).Seconds() / took.Seconds() }
		t.Logf("%s at %d connections/s, on and off: CPU %.2f and %.2f %%, RSS %.1f and %.1f MB, BPF maps %.1f and %.1f MB",
			role, costRate, share(0), share(1), with.rss, without.rss, with.maps, without.maps)
		promiseAtMost(t, role+": added % of a core", share(0)-share(1), 100*costCPUShare)
		promiseAtMost(t, role+": added MB", with.rss+with.maps-without.rss-without.maps, costMegabytes)
		if lost := with.lost - before[0][end].lost; measurePromises && lost > 0 {
			t.Errorf("%s has lost %d events", role, lost)
		}
	}

	// Two cores cannot complete this many connections, so these are refused.
	made := b.connectAt(10*costRate, period, (*costPair).connectRefused, on)
	halfway := on.usage()
	made += b.connectAt(10*costRate, period, (*costPair).connectRefused, on)
	rate := float64(made) / (2 * period.Seconds())
	if holdPromises && rate < 9*costRate {
		t.Errorf("this machine made only %.0f of %d connections/s, so the overload was not measured", rate, 10*costRate)
	}
	for end, role := range []string{"client's node", "server's node"} {
		var last agentUsage
		b.eventually(role+" records each event or counts it as lost", func() string {
			last = on.usage()[end]
			if counted := last.seen + last.lost - after[0][end].seen - after[0][end].lost; counted < 2*made {
				return fmt.Sprintf("%d events of %d connections", counted, made)
			}
			return ""
		})
		t.Logf("%s at %.0f connections/s: %d records, %d lost, RSS %.1f and then %.1f MB", role, rate,
			last.seen-after[0][end].seen, last.lost-after[0][end].lost, halfway[end].rss, last.rss)
		promiseAtMost(t, role+": growth in MB", last.rss+last.maps-halfway[end].rss-halfway[end].maps, costGrowth)
	}
}

// costPair is a client in east and a server in west, each on a node of its own.
type costPair struct {
	policyBed
	node     string
	enabled  bool
	client   *party
	listener int
	to       *unix.SockaddrInet4
}

func (b policyBed) costPair(node string, enabled bool) *costPair {
	for _, cluster := range []string{"east", "west"} {
		b.configure(identity.NodeName{Cluster: cluster, Node: node}, func(c *agent.Config) { c.Flows.Enabled = &enabled })
	}
	server := b.party("west/default/server-"+node, node)
	p := &costPair{policyBed: b, node: node, enabled: enabled, client: b.party("east/default/client-"+node, node)}
	p.to = &unix.SockaddrInet4{Addr: server.v4.As4(), Port: backendPort}
	b.must(host.InNS(server.netns, func() (err error) {
		p.listener, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		return err
	}))
	b.Cleanup(func() { unix.Close(p.listener) })
	timeout := unix.NsecToTimeval(int64(mayTake))
	b.must(unix.SetsockoptTimeval(p.listener, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout))
	b.must(unix.Bind(p.listener, p.to))
	b.must(unix.Listen(p.listener, 16))
	return p
}

// connectAt has each pair make connections at a rate, or as fast as it can, and
// returns how many the first has made.
func (b policyBed) connectAt(rate int, period time.Duration, connect func(*costPair) error, pairs ...*costPair) uint64 {
	var g errgroup.Group
	made := make([]uint64, len(pairs))
	for i, p := range pairs {
		g.Go(func() error {
			return host.InNS(p.client.netns, func() error {
				tick := time.NewTicker(5 * time.Millisecond)
				defer tick.Stop()
				for began := time.Now(); time.Since(began) < period; made[i]++ {
					for float64(made[i]) > time.Since(began).Seconds()*float64(rate) {
						<-tick.C
					}
					if err := connect(p); err != nil {
						return fmt.Errorf("connection %d on %s: %w", made[i], p.node, err)
					}
				}
				return nil
			})
		})
	}
	b.must(g.Wait())
	return made[0]
}

// connect closes the server's end first, so that TIME-WAIT uses no client port.
func (p *costPair) connect() error {
	client, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer unix.Close(client)
	if err := unix.Connect(client, p.to); err != nil && err != unix.EINPROGRESS {
		return err
	}
	for {
		server, _, err := unix.Accept4(p.listener, unix.SOCK_CLOEXEC)
		if err == nil {
			return unix.Close(server)
		}
		if err != unix.EINTR {
			return err
		}
	}
}

// connectRefused connects to a closed port, which takes a SYN and an RST.
func (p *costPair) connectRefused() error {
	client, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(client)
	for {
		// After a signal, another call waits for the same attempt.
		switch err := unix.Connect(client, &unix.SockaddrInet4{Addr: p.to.Addr, Port: p.to.Port + 1000}); err {
		case unix.ECONNREFUSED:
			return nil
		case unix.EINTR:
		default:
			return fmt.Errorf("got %v from a closed port", err)
		}
	}
}

type agentUsage struct {
	cpu        time.Duration
	rss, maps  float64 // MB
	seen, lost uint64
}

// usage returns that of the client's and the server's agent.
func (p *costPair) usage() (all [2]agentUsage) {
	for i, name := range []string{"east", "west"} {
		cluster, err := clusterOf(mustState(p.T, p.bed), name)
		p.must(err)
		for _, n := range cluster.Nodes {
			if n.Name == p.node {
				all[i] = p.processUsage(n.Agent.PID)
			}
		}
		if p.enabled {
			client := p.bed.Client(name, p.node)
			states, err := client.Observer().Nodes(p.Context(), flow.Node)
			client.Close()
			p.must(err)
			all[i].seen = states[0].Seen
			all[i].lost = states[0].Lost
		}
	}
	return all
}

func (p *costPair) processUsage(pid int) (u agentUsage) {
	number := func(file, field string) float64 {
		text, _ := os.ReadFile(file) // A descriptor may be closed by now.
		match := regexp.MustCompile(`(?m)^` + field + `:\s+(\d+)`).FindSubmatch(text)
		if match == nil {
			return 0
		}
		n, _ := strconv.ParseFloat(string(match[1]), 64)
		return n
	}
	const schedClock = 2 // see clock_getcpuclockid(3)
	var used unix.Timespec
	p.must(unix.ClockGettime(int32(^pid<<3|schedClock), &used))
	u.cpu, u.rss = time.Duration(used.Nano()), number(fmt.Sprintf("/proc/%d/status", pid), "VmRSS")*1024/1e6
	descriptors, err := filepath.Glob(fmt.Sprintf("/proc/%d/fdinfo/*", pid))
	p.must(err)
	counted := map[float64]bool{0: true}
	for _, file := range descriptors {
		if id := number(file, "map_id"); !counted[id] {
			counted[id] = true
			u.maps += number(file, "memlock") / 1e6
		}
	}
	return u
}
