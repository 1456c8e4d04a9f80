package e2e

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/perf/benchmath"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/benchgate"
	"causeway/testbed/internal/conngen"
)

var agedRounds = flag.Int("aged-rounds", 0, "rounds of TestAgedSpeed; 0 is a smoke test that hardly ages the nodes")

// Measuring ages a node, so each round has a new fresh one, and takes few samples.
const rateSamples, connectionsPerSample = 40, 320

// recordedAged has the ratios of docs/use/performance.md, by path.
var recordedAged = map[string]float64{
	"node port, near backend": 0.96,
	"node port, far backend":  0.96,
	"packets to a cluster IP": 0.96,
	"under policy":            0.95,
}

// ratePaths holds a node's generators by the name of their path.
type ratePaths map[string]*conngen.Generator

// TestAgedSpeed is "task bench:aged". It compares the connection rate of an aged
// node with a fresh one's, in interleaved samples.
func TestAgedSpeed(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Measures(t)
	aging := testbed.AgeOptions{Turnover: 1}
	samples := rateSamples
	if *agedRounds == 0 {
		aging = testbed.AgeOptions{Connections: 1000}
		samples = 6
	}

	sides := map[string]ratePaths{"aged": newRatePaths(t, &aging)}
	rates := map[[2]string][]float64{} // by path and side
	for round := range max(*agedRounds, 1) {
		if !t.Run(fmt.Sprint("round ", round+1), func(t *testing.T) {
			sides["fresh"] = newRatePaths(t, nil)
			names := slices.Collect(maps.Keys(sides))
			for range samples {
				for path := range sides["aged"] {
					for _, i := range rand.Perm(len(names)) {
						key := [2]string{path, names[i]}
						rates[key] = append(rates[key], connectionRate(t, sides[names[i]][path]))
					}
				}
			}
		}) {
			return
		}
	}

	for _, path := range slices.Sorted(maps.Keys(sides["aged"])) {
		reportRate(t, path+": aged against fresh", recordedAged[path],
			rates[[2]string{path, "aged"}], rates[[2]string{path, "fresh"}])
	}
}

func reportRate(t *testing.T, what string, recorded float64, aged, baseline []float64) {
	median := func(values []float64) benchmath.Summary {
		return benchmath.AssumeNothing.Summary(benchmath.NewSample(slices.Clone(values), &benchmath.DefaultThresholds), 0.95)
	}
	var ratios []float64
	for i := range aged {
		ratios = append(ratios, aged[i]/baseline[i])
	}
	ratio := median(ratios)
	t.Logf("%s: %.3f (%.3f to %.3f), %.0f against %.0f connections/s",
		what, ratio.Center, ratio.Lo, ratio.Hi, median(aged).Center, median(baseline).Center)
	if *agedRounds > 0 {
		promiseRecorded(t, what, ratio.Center, benchgate.Gate{Recorded: recorded, Target: 0.97, Tolerance: 0.1})
	}
}

func connectionRate(t *testing.T, g *conngen.Generator) float64 {
	began := time.Now()
	if err := generate(t.Context(), g, connectionsPerSample, 16); err != nil {
		t.Fatal(err)
	}
	return connectionsPerSample / time.Since(began).Seconds()
}

// newRatePaths starts a cluster, and ages its first node unless aging is nil.
func newRatePaths(t *testing.T, aging *testbed.AgeOptions) ratePaths {
	b := newAgedBed(t, testbed.Options{
		Clusters: []string{"east"}, Encryption: identity.EncryptOff, MasqueradeBPF: true,
	})
	// A fresh node has the neighbor's pods and policy too.
	neighbor := b.ager(agedNode)
	paths := ratePaths{}
	add := func(name, from string, server *party, port uint16, ip netip.Addr) {
		// Sockets in TIME_WAIT would make each sample depend on the earlier ones.
		b.command("east/pod:"+server.name, "sh", "-c", "echo 0 >/proc/sys/net/ipv4/tcp_max_tw_buckets")
		s, err := conngen.Listen(server.netns, port)
		b.must(err)
		t.Cleanup(s.Close)
		paths[name] = &conngen.Generator{NetNS: from, To: withPort(port, ip), Server: s, Mix: conngen.Requests}
		testenv.Succeeds(t, name, paths[name].Check)
	}
	client := b.quietPod("east", "node1", "client")
	near := b.quietPod("east", "node1", "near")
	far := b.quietPod("east", "node2", "far")
	for port, server := range map[uint16]*party{30100: near, 30200: far} {
		b.applyEverywhere(conngen.Service("default", server.name, server.name, port))
		b.expose(server.name)
		add("node port, "+server.name+" backend", b.bed.Internals().KVStoreNS("east"), server, port, b.east.Nodes[0].Address)
	}
	add("packets to a cluster IP", client.netns, near, 8000, b.applyEverywhere(conngen.Service("default", "packets", "near", 8000))[0])
	guarded := b.quietPod("east", "node1", "guarded")
	db := b.quietPod("east", "node1", "db")
	b.apply("east", ciliumAbout("guarded", "egress: [{toEndpoints: [{}]}]"), ciliumAbout("db", "ingress: [{fromEndpoints: [{}]}]"))
	add("under policy", guarded.netns, db, 8000, db.v4)
	if aging != nil {
		b.age(neighbor, *aging)
	}
	return paths
}
