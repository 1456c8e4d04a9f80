package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/version"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/benchgate"
	"causeway/testbed/internal/releases"
)

// TestTenClusters takes a mesh of the previous release through an upgrade, a rotation
// of all keys and the death of a cluster. It needs all CPUs.
func TestTenClusters(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	testenv.Measures(t)
	current, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	m := newWideMesh(t, 10, true, testbed.Options{Binary: releases.Program(t, releases.Latest)})
	dead := m.clusters[9]
	clients := m.clients(m.clusters[:9]...)
	m.awaitServices(clients)

	losesNothing := func(what string, fn func()) {
		began := time.Now()
		results := m.during(clients, func() {
			fn()
			m.awaitHealthy()
		})
		failed := slices.DeleteFunc(slices.Clone(results), func(r wideRequest) bool { return r.err == nil })
		t.Logf("%s: %d of %d requests failed in %.0f s", what, len(failed), len(results), time.Since(began).Seconds())
		m.wantNone(what, failed)
	}
	losesNothing("the rolling upgrade", func() { m.upgradeTo(current) })
	losesNothing("the key rotation", m.rotateKeys)

	var killed time.Time
	results := m.during(clients, func() {
		killed = time.Now()
		m.kill(testbed.Victim{Kind: "cluster", Cluster: dead})

		// The traffic lasts beyond the longest failover that any run accepts.
		wait.Sleep(t.Context(), latencyLimit(5*time.Second, measurePromises)+5*time.Second)
	})
	m.judgeDeath(dead, killed, results)
}

func (m *wideMesh) wantNone(what string, failed []wideRequest) {
	m.Helper()
	for _, r := range failed[:min(len(failed), 20)] {
		m.Errorf("%s: %v", what, r)
	}
}

// upgradeTo replaces one process at a time.
func (m *wideMesh) upgradeTo(binary string) {
	program{T: m.T, dir: m.bed.Dir()}.install(binary)
	for _, cluster := range m.clusters {
		victims := []testbed.Victim{{Kind: "kvstore", Cluster: cluster}}
		for _, node := range m.nodesOf(cluster) {
			victims = append(victims, testbed.Victim{Kind: "agent", Cluster: cluster, Node: node})
		}
		for _, v := range victims {
			m.kill(v)
			m.start(v)
		}
	}

	for _, place := range m.nodes(m.clusters...) {
		agent := m.bed.Client(splitPlace(place))
		status, err := agent.Status(m.Context())
		agent.Close()
		m.inject(err)
		if status.Version != version.Development {
			m.Errorf("%s runs %s after the upgrade", place, status.Version)
		}
	}
}

// rotateKeys replaces the mesh's gossip key and every node's WireGuard key.
func (m *wideMesh) rotateKeys() {
	nodes := m.nodes(m.clusters...)
	var ring api.Keyring
	m.decode(nodes[0], &ring, "keyring", "add")
	newest := len(ring.Keys) - 1
	m.command(nodes[0], "clustermesh", "keyring", "use", ring.Keys[newest].Fingerprint)
	for _, old := range ring.Keys[:newest] {
		m.command(nodes[0], "clustermesh", "keyring", "remove", old.Fingerprint)
	}

	for _, node := range nodes {
		m.command(node, "clustermesh", "encryption", "rotate")
	}
	for _, node := range nodes {
		m.eventually("the rotation of "+node, func() string {
			var status api.Encryption
			m.decode(node, &status, "encryption", "status")
			if status.Rotations == 0 {
				return fmt.Sprintf("it has not finished: %+v", status.Rotation)
			}
			return ""
		})
	}
}

func (m *wideMesh) decode(node string, result any, args ...string) {
	m.Helper()
	out := m.command(node, slices.Concat([]string{"clustermesh"}, args, []string{"-o", "json"})...)
	m.inject(json.NewDecoder(strings.NewReader(out)).Decode(result))
}

// judgeDeath allows only requests that may have gone to the dead cluster to fail.
func (m *wideMesh) judgeDeath(dead string, killed time.Time, results []wideRequest) {
	var others []wideRequest
	var failover time.Duration
	var onlyThere, alsoThere int
	for _, r := range results {
		switch {
		case r.err == nil:
		case !slices.Contains(r.to.homes, dead):
			others = append(others, r)
		case len(r.to.homes) == 1:
			onlyThere++
		default:
			alsoThere++
			failover = max(failover, r.sent.Sub(killed))
		}
	}

	m.Logf("the death of %s: of %d requests, %d failed at Services that are only there, %d at shared ones, and %d at others",
		dead, len(results), onlyThere, alsoThere, len(others))
	if onlyThere == 0 {
		m.Errorf("the Services that only %s has still work", dead)
	}
	m.wantNone("the death of another cluster", others)
	promiseWithin(m.T, "one of ten clusters dies, last failed request", failover, 5*time.Second)
}

// TestIdleCPUOfTenClusters compares the nodes of a mesh of ten clusters with those of
// a mesh of two. Both run at once, because a process's cost depends on the machine's load.
// CAUSEWAY_FOOTPRINT_BINARY names another build to measure.
func TestIdleCPUOfTenClusters(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	testenv.Measures(t)
	o := testbed.Options{DefaultRuntime: true, Binary: os.Getenv("CAUSEWAY_FOOTPRINT_BINARY")}
	meshes := []*wideMesh{newWideMesh(t, 10, false, o), newWideMesh(t, 2, false, o)}
	for _, m := range meshes {
		m.awaitHealthy()
	}

	// Gossip keeps offering new entries for a minute.
	settle := 75 * time.Second
	period := 60 * time.Second
	if !measurePromises {
		settle = 0
		period = 5 * time.Second
	}
	wait.Sleep(t.Context(), settle)

	daemons := make([][]*daemon, len(meshes))
	for i, m := range meshes {
		daemons[i] = daemonsIn(mustState(t, m.bed).CgroupRoot)
		for _, d := range daemons[i] {
			d.before = d.cpuTime(t)
		}
	}
	wait.Sleep(t.Context(), period)

	perNode := make([]float64, len(meshes))
	for i, m := range meshes {
		used := map[string]float64{}
		for _, d := range daemons[i] {
			used[d.command] += 1000 * float64(d.cpuTime(t)-d.before) / float64(period)
		}

		clusters := float64(len(m.clusters))
		agent := used["agent"] / (2 * clusters)
		wireGuard := used["wireguard"] / (2 * clusters)
		perNode[i] = agent + wireGuard
		t.Logf("%.0f clusters: %.1fm per node (agent %.1fm, WireGuard %.1fm), and %.1fm per etcd",
			clusters, perNode[i], agent, wireGuard, used["kvstore"]/clusters)
	}
	promiseRecorded(t, "idle CPU per node, ten clusters over two", perNode[0]/perNode[1],
		benchgate.Gate{Recorded: 1.15, Target: 1.3, Tolerance: 0.25, LowerIsBetter: true})
}
