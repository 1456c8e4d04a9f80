package e2e

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// TestRandomOutages applies random faults under traffic, and compares what clients
// and status see with an oracle. CAUSEWAY_SEED and CAUSEWAY_ROUNDS change a run.
func TestRandomOutages(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	// Not parallel: this many nodes under traffic need a CPU of their own.
	seed := rand.Uint64N(1e9)
	if os.Getenv(seedVariable) != "random" {
		seed = numberFrom(t, seedVariable, 1)
	}
	rounds := numberFrom(t, roundsVariable, 20)
	t.Logf("seed %d, %d steps", seed, rounds)
	r := &outageRun{
		outageBed: newOutageBed(&mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 3})}),
		random:    rand.New(rand.NewPCG(seed, 0)),
		faults:    map[[2]string]bool{}, etcdDown: map[string]bool{}, idle: map[[2]string]*held{},
	}
	r.check("the start", time.Now())
	r.sendTraffic(250 * time.Millisecond)
	for step := uint64(1); step <= rounds && !t.Failed(); step++ {
		what := r.step()
		r.check(fmt.Sprintf("step %d, %s", step, what), time.Now())
	}
	if !t.Failed() {
		r.repair()
		r.check("the repair", time.Now())
	}
}

// outageRun is a test-bed with the oracle's model of it.
type outageRun struct {
	*outageBed
	random *rand.Rand
	// faults has the pairs of places with a fault, and whether it affects pods.
	faults   map[[2]string]bool
	etcdDown map[string]bool
	// idle has a connection for each client and backend that reach each other.
	idle map[[2]string]*held
}

func pickOne[T any](random *rand.Rand, from ...T) T { return from[random.IntN(len(from))] }

// step makes one random change, and describes it.
func (r *outageRun) step() string {
	for {
		node := pickOne(r.random, r.nodes...)
		cluster := pickOne(r.random, "east", "west")
		switch n := r.random.IntN(12); {
		case n < 5 && len(r.faults) < 4:
			if what := r.addFault(); what != "" {
				return what
			}
		case n < 7 && len(r.faults) > 0:
			pair := pickOne(r.random, slices.SortedFunc(maps.Keys(r.faults), func(a, b [2]string) int {
				return slices.Compare(a[:], b[:])
			})...)
			r.heal(pair[0], pair[1])
			delete(r.faults, pair)
			return fmt.Sprint("heal ", pair)
		case n == 7 || n == 8:
			agent, _ := testbed.ParseVictim("agent", node)
			r.kill(agent)
			r.start(agent)
			return "restart the agent of " + node
		case n == 9 || n == 10:
			return r.toggleEtcd(cluster)
		case n == 11 && len(r.faults)+len(r.etcdDown) > 1:
			r.repair()
			return "repair everything"
		}
	}
}

func (r *outageRun) addFault() string {
	a := pickOne(r.random, r.nodes...)
	b := pickOne(r.random, r.nodes...)
	clusterA, _, _ := strings.Cut(a, "/")
	clusterB, _, _ := strings.Cut(b, "/")
	kind := r.random.IntN(7)
	switch {
	case a == b, kind == 6 && clusterA == clusterB:
		return ""
	case kind == 6:
		a = clusterA
		b = clusterB
	case clusterA != clusterB && r.random.IntN(3) == 0:
		b = clusterB
	}
	pair := [2]string{min(a, b), max(a, b)}
	if _, taken := r.faults[pair]; taken {
		return ""
	}
	r.faults[pair] = kind != 6
	switch kind {
	case 0, 1, 2:
		r.partition(testbed.Partition{A: a, B: b})
		return fmt.Sprintf("partition %s and %s", a, b)
	case 3:
		r.partition(testbed.Partition{A: a, B: b, OneWay: true})
		return fmt.Sprintf("drop packets from %s to %s", a, b)
	case 4, 5:
		r.partition(tunnelBlocked(a, b)...)
		return fmt.Sprintf("block WireGuard between %s and %s", a, b)
	}
	r.partition(udpBlocked(a, b, 7957)...)
	return "block UDP gossip between the clusters"
}

func (r *outageRun) toggleEtcd(cluster string) string {
	etcd := testbed.Victim{Kind: "kvstore", Cluster: cluster}
	if r.etcdDown[cluster] {
		r.start(etcd)
		delete(r.etcdDown, cluster)
		return "start the etcd of " + cluster
	}
	r.kill(etcd)
	r.etcdDown[cluster] = true
	return "kill the etcd of " + cluster
}

func (r *outageRun) repair() {
	if err := r.bed.HealAll(r.Context()); err != nil {
		r.Fatal(err)
	}
	clear(r.faults)
	for cluster := range r.etcdDown {
		r.toggleEtcd(cluster)
	}
}

// reaches is the oracle: whether pods on two nodes can exchange packets.
func (r *outageRun) reaches(x, y string) bool {
	for pair, affectsPods := range r.faults {
		a := r.nodesAt(pair[0])
		b := r.nodesAt(pair[1])
		between := func(x, y string) bool { return slices.Contains(a, x) && slices.Contains(b, y) }
		if affectsPods && (between(x, y) || between(y, x)) {
			return false
		}
	}
	return true
}

func (r *outageRun) check(what string, change time.Time) {
	r.Helper()
	took := r.settle(what, change, 2*time.Second, func(client, service string) bool {
		return service == "west" &&
			!slices.ContainsFunc(r.nodesAt("west"), func(n string) bool { return r.reaches(client, n) })
	})
	r.eventually(what+": status", r.statusProblem)
	promiseWithin(r.T, what, took, failoverTime)

	for _, client := range r.nodes {
		var missing []string
		for _, backend := range r.nodes {
			pair := [2]string{client, backend}
			switch h, reaches := r.idle[pair], r.reaches(client, backend); {
			case h == nil && reaches:
				missing = append(missing, backend)
			case h != nil && !reaches:
				testenv.Receive(r, what+": the reset of "+h.name, h.ended)
				delete(r.idle, pair)
			case h != nil && !h.isOpen():
				r.Errorf("%s: the connection from %s was reset: %v", what, h.name, h.err)
			}
		}
		if len(missing) == 0 {
			continue
		}
		// This also shows that healed backends are in use again.
		for backend, h := range r.holdIdle(client, missing...) {
			r.idle[[2]string{client, backend}] = h
		}
	}
}

// statusProblem describes how the nodes' statuses differ from the oracle's.
func (r *outageRun) statusProblem() string {
	reported := r.statuses()
	if broken := len(r.faults)+len(r.etcdDown) > 0; broken != (reported != "") {
		return fmt.Sprintf("the faults are %v and %v, and the nodes report:\n%s", r.faults, r.etcdDown, reported)
	}
	for _, node := range r.nodes {
		s := r.statusOf(node)
		cluster, _, _ := strings.Cut(node, "/")
		if r.etcdDown[cluster] && s.OK && len(s.Degraded) == 0 {
			return node + " is ok without its etcd"
		}
		for _, other := range r.nodes {
			name, _, _ := strings.Cut(other, "/")
			problems := strings.Join(s.Problems, "\n")
			named := strings.Contains(problems, other) || strings.Contains(problems, "cluster "+name)
			if !r.reaches(node, other) && (s.OK || !named) {
				return fmt.Sprintf("%s cannot reach %s, and reports %q", node, other, s.Problems)
			}
		}
	}
	return ""
}
