package e2e

import (
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/benchgate"
	"causeway/tunnel/transit"
)

var (
	transitRounds = flag.Int("transit-rounds", defaultTransitRounds(), "rounds of TestTransitSpeed")
	transitTime   = flag.Duration("transit-time", 500*time.Millisecond, "duration of each measurement of TestTransitSpeed")
)

// A single round varies too much to compare with the recorded ratio.
func defaultTransitRounds() int {
	if measurePromises {
		return 9
	}
	return 1
}

// speed is the result of one TCP stream. CPU time is in nanoseconds per byte.
type speed struct{ gbits, machineCPU, relayCPU float64 }

// TestTransitSpeed is "task bench:transit". It compares one TCP stream through
// two transit nodes, two NAT routers and a load balancer with the direct
// encrypted path, in interleaved rounds.
func TestTransitSpeed(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	direct := sameRanges(t, testbed.Options{})
	east := direct.server("east", "node1", "shop")
	west := direct.server("west", "node1", "shop")
	direct.connect("east", "west")
	direct.talk(west, east)
	r := newRelayed(t, testbed.Options{})
	var relays []int
	for _, cluster := range []string{"east", "west"} {
		for _, node := range r.nodesOf(cluster) {
			relays = append(relays, r.transitPID(cluster, node))
		}
	}

	paths := []string{"direct", transit.UDP, transit.TCP}
	results := map[string][]speed{}
	for round := range *transitRounds {
		for i := range paths { // No path always runs first.
			path := paths[(round+i)%len(paths)]
			if path == "direct" {
				results[path] = append(results[path], direct.stream(west, east, nil))
				continue
			}
			r.inject(r.bed.BlockUDP(t.Context(), "west", path == transit.TCP))
			r.waitRedundant(path)
			results[path] = append(results[path], r.stream(r.west, r.east, relays))
		}
		t.Logf("round %d: direct %.2f, UDP %.2f, TCP %.2f Gbit/s", round+1, results["direct"][round].gbits, results[transit.UDP][round].gbits, results[transit.TCP][round].gbits)
	}
	median := func(of func(round int) float64) float64 {
		var values []float64
		for round := range *transitRounds {
			values = append(values, of(round))
		}
		slices.Sort(values)
		return values[len(values)/2]
	}
	gates := map[string]benchgate.Gate{
		transit.UDP: {Recorded: 0.70, Target: 0.7, Tolerance: 0.25},
		transit.TCP: {Recorded: 0.58, Target: 0.4, Tolerance: 0.25},
	}
	for _, path := range paths {
		all := results[path]
		t.Logf("%-6s %.2f Gbit/s; CPU per byte: %.2f ns on the whole machine, %.2f ns in both transit processes together", path,
			median(func(i int) float64 { return all[i].gbits }), median(func(i int) float64 { return all[i].machineCPU }), median(func(i int) float64 { return all[i].relayCPU }))
		if gate, ok := gates[path]; ok {
			ratio := median(func(i int) float64 { return all[i].gbits / results["direct"][i].gbits })
			promiseRecorded(t, "throughput through transit over "+path+", relative to direct", ratio, gate)
		}
	}
	for _, node := range []string{"west/node1", "west/node2", "east/node1", "east/node2"} {
		t.Logf("%s dropped %v", node, r.transitOn(node).Drops)
	}
}

// stream measures one TCP stream between two pods, after its slow start.
func (m *mesh) stream(from, to *testbed.PodStatus, relays []int) speed {
	m.Helper()
	client, server := m.connectPods(from, to)
	defer client.Close()
	defer server.Close()
	go sendForever(client)
	m.inject(server.SetDeadline(time.Now().Add(*transitTime + time.Minute)))
	receive := func(d time.Duration) (total float64, took time.Duration) {
		buf := make([]byte, 256<<10)
		began := time.Now()
		for took < d {
			n, err := io.ReadAtLeast(server, buf, 1)
			m.inject(err)
			total += float64(n)
			took = time.Since(began)
		}
		return total, took
	}
	receive(*transitTime / 5)
	machine := m.machineCPU()
	relay := m.processCPU(relays)
	total, took := receive(*transitTime)
	return speed{8 * total / float64(took), float64(m.machineCPU()-machine) / total, float64(m.processCPU(relays)-relay) / total}
}

// machineCPU returns the time that all CPUs have been busy.
func (m *mesh) machineCPU() time.Duration {
	m.Helper()
	stat, err := os.ReadFile("/proc/stat")
	m.inject(err)
	var user, nice, system, idle, wait, irq, softIRQ time.Duration
	_, err = fmt.Sscanf(string(stat), "cpu %d %d %d %d %d %d %d", &user, &nice, &system, &idle, &wait, &irq, &softIRQ)
	m.inject(err)
	return (user + nice + system + irq + softIRQ) * 10 * time.Millisecond // USER_HZ is 100.
}

func (m *mesh) processCPU(pids []int) (total time.Duration) {
	m.Helper()
	const schedClock = 2 // see clock_getcpuclockid(3)
	for _, pid := range pids {
		var used unix.Timespec
		m.inject(unix.ClockGettime(int32(^pid<<3|schedClock), &used))
		total += time.Duration(used.Nano())
	}
	return total
}
