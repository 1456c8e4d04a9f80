package e2e

import (
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/benchgate"
	"causeway/testbed/internal/host"
)

var (
	kernelMTU     = flag.Int("kernel-mtu", 1500, "the underlay's MTU in TestKernelPathCost")
	kernelTransit = flag.Bool("kernel-transit", true, "include transit in TestKernelPathCost")
	kernelRounds  = flag.Int("kernel-rounds", 3, "rounds of TestKernelPathCost")
)

// The size of one measurement. Each takes about 0.4 s of the machine's time.
const (
	costBytes = 8 << 20
	costTrips = 3000
	costPort  = 7001
)

// The paths of TestKernelPathCost.
const (
	pathWireGuard = "bare WireGuard"
	pathVXLAN     = "VXLAN in WireGuard"
	pathCauseway  = "Causeway"
	pathTransit   = "Causeway through transit"
)

// costPolicy puts both pods under a policy, in both directions.
const costPolicy = `apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: shop}
spec:
  endpointSelector: {matchLabels: {app: shop}}
  ingress: [{fromEndpoints: [{matchLabels: {app: shop}, matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]}]}]
  egress: [{toEndpoints: [{matchLabels: {app: shop}, matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]}]}]
`

// TestKernelPathCost is "task bench:kernel". It compares the CPU time of TCP between
// two pods on four paths through kernel WireGuard. Under "vm -slow-clock", a
// nanosecond is an instruction.
func TestKernelPathCost(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Measures(t)
	testenv.Bed(t)
	requireKernelWireGuard(t)
	testenv.Tools(t, "ip", "wg")

	o := testbed.Options{Links: testbed.Links{MTU: *kernelMTU}}
	direct := apartWith(t, o)
	paths := map[string]podPath{
		pathWireGuard: direct.barePath(*kernelMTU, false),
		pathVXLAN:     direct.barePath(*kernelMTU, true),
		pathCauseway:  direct.guardedPath(),
	}
	if *kernelTransit {
		o.NATOf = map[string]testbed.NAT{"east": testbed.NATLoadBalancer, "west": testbed.NATDialOut}
		paths[pathTransit] = behindNAT(t, o).guardedPath()
	}

	names := slices.Sorted(maps.Keys(paths))
	perByte := map[string][]float64{}
	perTrip := map[string][]float64{}
	for round := range *kernelRounds {
		for i := range names { // No path always runs first.
			name := names[(round+i)%len(names)]
			perByte[name] = append(perByte[name], paths[name].streamCost(name))
			perTrip[name] = append(perTrip[name], paths[name].tripCost(name))
		}
	}
	reportCosts(t, "byte", perByte, map[string]benchgate.Gate{
		pathWireGuard: costGate(1.23, 1.1), pathVXLAN: costGate(0.98, 0.9),
	})
	reportCosts(t, "round trip", perTrip, map[string]benchgate.Gate{
		pathWireGuard: costGate(1.14, 1.25), pathVXLAN: costGate(1.04, 0.9),
	})
}

func costGate(recorded, target float64) benchgate.Gate {
	return benchgate.Gate{Recorded: recorded, Target: target, Tolerance: 0.1, LowerIsBetter: true}
}

// reportCosts logs each path's median cost of a unit, and Causeway's ratios.
func reportCosts(t *testing.T, unit string, rounds map[string][]float64, gates map[string]benchgate.Gate) {
	median := func(name string) float64 {
		return slices.Sorted(slices.Values(rounds[name]))[len(rounds[name])/2]
	}
	for _, name := range slices.Sorted(maps.Keys(rounds)) {
		t.Logf("%-25s %9.2f ns per %s, %.3f of bare WireGuard; rounds: %.4g",
			name, median(name), unit, median(name)/median(pathWireGuard), rounds[name])
	}
	for baseline, gate := range gates {
		promiseRecorded(t, "cost per "+unit+", relative to "+baseline, median(pathCauseway)/median(baseline), gate)
	}
}

// apartWith starts two unconnected clusters of one node each.
func apartWith(t *testing.T, o testbed.Options) *mesh {
	o.Nodes = 1
	o.Unconnected = true
	return &mesh{T: t, bed: mustUp(t, o)}
}

// podPath is the way from one pod's network namespace to another's.
type podPath struct {
	m        *mesh
	from, to string
	at       netip.Addr // of the second pod, as the first sees it
}

// guardedPath connects the clusters, and returns the path between a pod in each.
// Both have a policy. It then stops the agents and etcd, which carry no packets, and
// whose work would count towards whichever path is being measured.
func (m *mesh) guardedPath() podPath {
	m.Helper()
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.connect("east", "west")
	m.enforceCostPolicy(east)
	m.enforceCostPolicy(west)
	m.talk(west, east)
	path := m.pathBetween(west, east)

	for _, cluster := range []string{"east", "west"} {
		m.kill(testbed.Victim{Kind: "agent", Cluster: cluster, Node: "node1"})
	}
	for _, cluster := range []string{"east", "west"} {
		m.kill(testbed.Victim{Kind: "kvstore", Cluster: cluster})
	}
	return path
}

// enforceCostPolicy applies costPolicy, and waits until it keeps a pod from its own node.
func (m *mesh) enforceCostPolicy(pod *testbed.PodStatus) {
	m.Helper()
	client := m.bed.Client(pod.Cluster, pod.Node)
	defer client.Close()
	_, err := client.ApplyPolicies(m.Context(), api.PolicyFile{Manifests: []byte(costPolicy)})
	m.inject(err)

	closedPort := netip.AddrPortFrom(m.clusterState(pod.Cluster).Nodes[0].Address, 9).String()
	m.eventually("the policy is enforced in "+pod.Cluster, func() string {
		ctx, cancel := context.WithTimeout(m.Context(), 2*time.Second)
		defer cancel()
		_, err := m.bed.Internals().DialIn(ctx, m.bed.Internals().PodNS(pod.Cluster, pod.Name), "tcp", closedPort)
		if ctx.Err() == nil {
			return fmt.Sprint("a connection to the node ends with ", err)
		}
		return ""
	})
}

func (m *mesh) pathBetween(from, to *testbed.PodStatus) podPath {
	podNS := m.bed.Internals().PodNS
	at := m.peerOf(from.Cluster, to.Cluster).Aliases.Local(to.Address)
	return podPath{m, podNS(from.Cluster, from.Name), podNS(to.Cluster, to.Name), at}
}

// connect opens a TCP connection, and returns both ends.
func (p podPath) connect() (client, server net.Conn) {
	p.m.Helper()
	var listener net.Listener
	p.m.inject(host.InNS(p.to, func() (err error) {
		listener, err = net.Listen("tcp4", fmt.Sprint(":", costPort))
		return err
	}))
	defer listener.Close()

	client, err := p.m.bed.Internals().DialIn(p.m.Context(), p.from, "tcp", netip.AddrPortFrom(p.at, costPort).String())
	p.m.inject(err)
	server, err = listener.Accept()
	p.m.inject(err)
	p.m.inject(client.SetDeadline(time.Now().Add(time.Minute)))
	p.m.inject(server.SetDeadline(time.Now().Add(time.Minute)))
	return client, server
}

// streamCost returns the CPU time per byte of one stream after its slow start, in ns.
func (p podPath) streamCost(name string) float64 {
	client, server := p.connect()
	defer client.Close()
	defer server.Close()
	go sendForever(client)

	buffer := make([]byte, 256<<10)
	receive := func(bytes int) {
		for range bytes / len(buffer) {
			_, err := io.ReadFull(server, buffer)
			p.m.inject(err)
		}
	}
	receive(costBytes / 3)
	return p.m.busyDuring(name+" stream", func() { receive(costBytes) }) / costBytes
}

// sendForever writes to a connection until that fails.
func sendForever(conn net.Conn) {
	for chunk := make([]byte, 256<<10); ; {
		if _, err := conn.Write(chunk); err != nil {
			return
		}
	}
}

// tripCost returns the CPU time per round trip of one byte, in ns.
func (p podPath) tripCost(name string) float64 {
	client, server := p.connect()
	defer client.Close()
	defer server.Close()
	go func() {
		for b := make([]byte, 1); ; {
			if _, err := server.Read(b); err != nil {
				return
			}
			if _, err := server.Write(b); err != nil {
				return
			}
		}
	}()

	b := make([]byte, 1)
	exchange := func(trips int) {
		for range trips {
			_, err := client.Write(b)
			p.m.inject(err)
			_, err = client.Read(b)
			p.m.inject(err)
		}
	}
	exchange(costTrips / 10)
	return p.m.busyDuring(name+" trips", func() { exchange(costTrips) }) / costTrips
}

// busyDuring returns the time that all CPUs were busy during f, in ns. It subtracts
// their idle time, because the kernel only samples the rest.
func (m *mesh) busyDuring(what string, f func()) float64 {
	defer m.profile(what)()
	idle, cpus := m.idleTime()
	began := time.Now()
	f()
	took := time.Since(began)
	idleAfter, _ := m.idleTime()
	return float64(took*time.Duration(cpus) - (idleAfter - idle))
}

// idleTime returns the total idle time of all CPUs, and their number.
func (m *mesh) idleTime() (idle time.Duration, cpus int) {
	stat, err := os.ReadFile("/proc/stat")
	m.inject(err)
	var user, nice, system, ticks time.Duration
	_, err = fmt.Sscanf(string(stat), "cpu %d %d %d %d", &user, &nice, &system, &ticks)
	m.inject(err)
	return ticks * 10 * time.Millisecond, strings.Count(string(stat), "\ncpu") // USER_HZ is 100.
}
