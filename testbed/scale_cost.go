package testbed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/atomicfile"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

const (
	// singleChangeWindow is the measurement window for one change, and for its idle baseline.
	// A change takes a tenth of it; a longer window would add noise.
	singleChangeWindow = 250 * time.Millisecond
	// idleWindows is the minimum number of idle samples.
	idleWindows = 20
	// burstTail is how long measurement continues after a burst's last change.
	burstTail = 500 * time.Millisecond
	// idleCPU is the CPU fraction below which agents count as idle. Measurement
	// waits up to quietTimeout for that.
	idleCPU, quietTimeout = 0.1, time.Minute
)

// scaleMeasurement changes endpoints, and measures the agents' resource usage.
type scaleMeasurement struct {
	bed   *Bed
	state *State
	o     ScaleOptions
	// setReady removes an endpoint of the largest Service, or adds it again.
	setReady func(ctx context.Context, endpoint int, ready bool) error
	frontend netip.AddrPort
	agents   []*measuredAgent
}

// measuredAgent is an agent whose resource usage is measured.
type measuredAgent struct {
	node    identity.NodeName
	part    string
	process *Process
	maps    *datapath.Maps
	stores  []netip.Addr
	netns   string
}

// watch determines each agent's role.
func (m *scaleMeasurement) watch(ctx context.Context, home *ClusterState) error {
	client := m.bed.Client(home.Name, home.Nodes[0].Name)
	defer client.Close()
	status, err := client.Status(ctx)
	if err != nil {
		return err
	}
	if status.Exporter == nil || status.Exporter.Leader == "" {
		return fmt.Errorf("cluster %s has no agent that publishes its services", home.Name)
	}
	parts := map[string]bool{}
	for _, c := range m.state.Clusters {
		for _, n := range c.Nodes {
			part := "elsewhere"
			if c.Name == home.Name {
				part = "beside"
				if n.Name == status.Exporter.Leader {
					part = "publishes"
				}
			}
			if parts[part] {
				continue // one of each
			}
			parts[part] = true
			a, err := scaleBench{m.bed}.measured(m.state, identity.NodeName{Cluster: c.Name, Node: n.Name},
				part, n.Agent)
			if err != nil {
				return err
			}
			m.agents = append(m.agents, a)
		}
	}
	order := []string{"publishes", "beside", "elsewhere"}
	slices.SortFunc(m.agents, func(a, b *measuredAgent) int { return slices.Index(order, a.part) - slices.Index(order, b.part) })
	return nil
}

func (b scaleBench) measured(s *State, n identity.NodeName, part string, p *Process) (a *measuredAgent, err error) {
	a = &measuredAgent{node: n, part: part, process: p, netns: b.nodeNS(n.Cluster, n.Node)}
	for _, c := range s.Clusters {
		a.stores = append(a.stores, c.KVStore.Address)
	}
	a.maps, err = datapath.OpenMaps(b.PinDir(n.Cluster, n.Node))
	return a, err
}

func (m *scaleMeasurement) close() {
	for _, a := range m.agents {
		_ = a.maps.Close()
	}
}

// run takes the requested measurements.
func (m *scaleMeasurement) run(ctx context.Context, tell func(string, ...any)) (*ScaleResult, error) {
	if err := m.waitQuiet(ctx); err != nil {
		return nil, err
	}
	result := &ScaleResult{Services: m.o.Services, Endpoints: m.o.Endpoints, Largest: m.o.Largest}
	for _, a := range m.agents {
		rss, err := a.process.memory("VmRSS")
		if err != nil {
			return nil, err
		}
		inKernel, err := a.maps.Memory()
		if err != nil {
			return nil, err
		}
		result.Agents = append(result.Agents, ScaleAgent{Node: a.node.String(), Part: a.part, RSSBytes: rss, MapBytes: inKernel})
	}
	idle, err := m.measureSingle(ctx, result)
	if err != nil {
		return nil, err
	}
	tell("%s made alone", count(m.o.Alone, "change"))
	if m.o.Row > 0 {
		if err := m.row(ctx, result, idle); err != nil {
			return nil, err
		}
		tell("%s made at %v per second", count(m.o.Row, "change"), m.o.Rate)
	}
	for i, a := range m.agents {
		r := &result.Agents[i]
		if r.FinalRSSBytes, err = a.process.memory("VmRSS"); err != nil {
			return nil, err
		}
		if r.PeakRSSBytes, err = a.process.memory("VmHWM"); err != nil {
			return nil, err
		}
	}
	return result, m.saveBundle(ctx)
}

// saveBundle repeats the burst while the last agent takes its profiles.
func (m *scaleMeasurement) saveBundle(ctx context.Context) error {
	if m.o.Bundle == "" {
		return nil
	}
	n := m.agents[len(m.agents)-1].node
	client := m.bed.Client(n.Cluster, n.Node)
	defer client.Close()
	var burst errgroup.Group
	burst.Go(func() error { return m.burst(ctx) })
	err := atomicfile.WriteFunc(m.o.Bundle, 0o600, func(w io.Writer) error { return client.BundleWithProfile(ctx, w, 8*time.Second) })
	return errors.Join(err, burst.Wait())
}

// waitQuiet waits until the agents have processed the initial load. Usage that
// persists beyond the timeout counts as their baseline.
func (m *scaleMeasurement) waitQuiet(ctx context.Context) error {
	for until := time.Now().Add(quietTimeout); time.Now().Before(until); {
		used, err := m.during(func() error { return wait.SleepErr(ctx, 3*time.Second) })
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(used, func(u usage) bool { return u.share() > idleCPU }) {
			return nil
		}
	}
	return nil
}

// usage is an agent's resource usage over an interval.
type usage struct {
	over time.Duration
	cpu  time.Duration
	sent uint64 // TCP bytes sent to etcd
}

func (u usage) share() float64 { return u.cpu.Seconds() / u.over.Seconds() }

// count returns an agent's usage since it started.
func (a *measuredAgent) count() (u usage, err error) {
	if u.cpu, err = a.process.cpuTime(); err != nil {
		return u, err
	}
	u.sent, err = sentTo(a.netns, a.stores)
	return u, err
}

// during returns each agent's usage while do runs.
func (m *scaleMeasurement) during(do func() error) ([]usage, error) {
	used := make([]usage, len(m.agents))
	began := time.Now()
	for i, a := range m.agents {
		var err error
		if used[i], err = a.count(); err != nil {
			return nil, err
		}
	}
	if err := do(); err != nil {
		return nil, err
	}
	for i, a := range m.agents {
		now, err := a.count()
		if err != nil {
			return nil, err
		}
		used[i] = usage{over: time.Since(began), cpu: now.cpu - used[i].cpu, sent: now.sent - used[i].sent}
	}
	return used, nil
}

// measureSingle measures single changes, and returns each agent's idle usage. Each change
// is paired with an idle window, so that background load affects both. Their order
// is random, because agents have periodic tasks.
func (m *scaleMeasurement) measureSingle(ctx context.Context, result *ScaleResult) (idle []usage, err error) {
	idle = make([]usage, len(m.agents))
	with := make([][]usage, len(m.agents))
	without := make([][]usage, len(m.agents))
	times := make([][]time.Duration, len(m.agents))
	quiet := func() error {
		used, err := m.during(func() error { return wait.SleepErr(ctx, singleChangeWindow) })
		for i, u := range used {
			without[i] = append(without[i], u)
			idle[i] = usage{idle[i].over + u.over, idle[i].cpu + u.cpu, idle[i].sent + u.sent}
		}
		return err
	}
	endpoint := 0
	change := func(n int) error {
		back := n%2 == 1 // the endpoint that the last change took out
		if !back {
			endpoint = rand.IntN(m.o.Largest)
		}
		used, err := m.during(func() error {
			next := time.Now().Add(singleChangeWindow)
			took, err := m.change(ctx, endpoint, back)
			for i, d := range took {
				times[i] = append(times[i], d)
			}
			if err != nil {
				return err
			}
			return wait.SleepErr(ctx, time.Until(next))
		})
		for i, u := range used {
			with[i] = append(with[i], u)
		}
		return err
	}
	for n := range max(m.o.Alone, idleWindows) {
		steps := []func() error{quiet}
		if n < m.o.Alone {
			steps = slices.Insert(steps, rand.IntN(2), func() error { return change(n) })
		}
		for _, step := range steps {
			if err := step(); err != nil {
				return nil, err
			}
		}
	}
	for i := range m.agents {
		result.Agents[i].IdleCPU = idle[i].share()
		if m.o.Alone > 0 {
			took := distribution(times[i])
			result.Agents[i].Alone = &ChangeCost{
				CPUMS: mean(with[i], usage.ms) - mean(without[i], usage.ms), MedianCPUMS: median(with[i], usage.ms) - median(without[i], usage.ms),
				SentBytes: mean(with[i], usage.bytes) - mean(without[i], usage.bytes), KernelMS: &took,
			}
		}
	}
	return idle, nil
}

func (u usage) ms() float64    { return milliseconds(u.cpu) }
func (u usage) bytes() float64 { return float64(u.sent) }

func mean(all []usage, of func(usage) float64) (sum float64) {
	for _, u := range all {
		sum += of(u) / float64(len(all))
	}
	return sum
}

func median(all []usage, of func(usage) float64) float64 {
	values := make([]float64, len(all))
	for i, u := range all {
		values[i] = of(u)
	}
	slices.Sort(values)
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}

// change removes or restores an endpoint, and returns the latency to each node's
// BPF maps.
func (m *scaleMeasurement) change(ctx context.Context, endpoint int, ready bool) ([]time.Duration, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, sampleTimeout, fmt.Errorf("an endpoint change did not reach every datapath within %v", sampleTimeout))
	defer cancel()
	want := m.o.Largest
	took := make([]time.Duration, len(m.agents))
	if !ready {
		want--
	}
	began := time.Now()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.setReady(ctx, endpoint, ready) })
	for i, a := range m.agents {
		g.Go(func() error {
			for {
				n, err := a.maps.CountBackends(lb.FrontendKey{Address: m.frontend.Addr(), Port: m.frontend.Port(), Protocol: l4.TCP})
				if err != nil {
					return err
				}
				if n == want {
					took[i] = time.Since(began)
					return nil
				}
				if wait.SleepErr(ctx, time.Millisecond) != nil {
					return context.Cause(ctx)
				}
			}
		})
	}
	return took, g.Wait()
}

// burst removes and restores endpoints across the Service in quick succession.
func (m *scaleMeasurement) burst(ctx context.Context) error {
	g, writing := errgroup.WithContext(ctx)
	g.SetLimit(scaleWriters)
	next := time.Now()
	for n := range m.o.Row {
		if writing.Err() != nil {
			break
		}
		// Remove in one pass over the slices and restore in the next, so that writes to a
		// slice never overlap.
		all := (m.o.Largest + sliceEndpoints - 1) / sliceEndpoints
		g.Go(func() error { return m.setReady(writing, n%all*sliceEndpoints, n/all%2 == 1) })
		next = next.Add(time.Duration(float64(time.Second) / m.o.Rate))
		if wait.SleepErr(writing, time.Until(next)) != nil {
			break
		}
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return wait.SleepErr(ctx, burstTail)
}

// row measures a burst.
func (m *scaleMeasurement) row(ctx context.Context, result *ScaleResult, idle []usage) error {
	used, err := m.during(func() error { return m.burst(ctx) })
	if err != nil {
		return err
	}
	for i, u := range used {
		share := u.over.Seconds() / idle[i].over.Seconds()
		result.Agents[i].Row = &ChangeCost{
			CPUMS: (u.ms() - idle[i].ms()*share) / float64(m.o.Row), SentBytes: (u.bytes() - idle[i].bytes()*share) / float64(m.o.Row),
		}
	}
	return nil
}

// cpuTime returns the total CPU time of a process's threads; see clock_getcpuclockid(3).
func (p *Process) cpuTime() (time.Duration, error) {
	const schedClock = 2
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^p.PID<<3|schedClock), &t); err != nil {
		return 0, fmt.Errorf("reading the CPU time of process %d: %w", p.PID, err)
	}
	return time.Duration(t.Nano()), nil
}

// memory returns a field of proc_pid_status(5), such as VmRSS, in bytes.
func (p *Process) memory(field string) (uint64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.PID))
	if err != nil {
		return 0, err
	}
	_, value, _ := strings.Cut(string(text), "\n"+field+":")
	var kib uint64
	if _, err := fmt.Sscan(value, &kib); err != nil {
		return 0, fmt.Errorf("reading %s of process %d: %w", field, p.PID, err)
	}
	return kib << 10, nil
}

// sentTo returns the bytes sent to etcd by a network namespace's connections.
func sentTo(netns string, stores []netip.Addr) (sent uint64, err error) {
	family := uint8(unix.AF_INET)
	if stores[0].Is6() {
		family = unix.AF_INET6
	}
	var connections []*netlink.InetDiagTCPInfoResp
	if err := host.InNS(netns, func() (err error) {
		connections, err = netlink.SocketDiagTCPInfo(family)
		return err
	}); err != nil {
		return 0, fmt.Errorf("listing the connections in %s: %w", netns, err)
	}
	for _, c := range connections {
		peer, _ := netip.AddrFromSlice(c.InetDiagMsg.ID.Destination)
		if c.TCPInfo != nil && c.InetDiagMsg.ID.DestinationPort == plan.KVStorePort && slices.Contains(stores, peer.Unmap()) {
			sent += c.TCPInfo.Bytes_sent
		}
	}
	return sent, nil
}
