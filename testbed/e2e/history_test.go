package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/scope"
	"causeway/observe/api"
	"causeway/testbed"
)

// history runs administrative steps, and keeps its bed's model up to date.
type history struct {
	*historyBed
	random  *rand.Rand
	backups []string
}

func newHistory(t *testing.T, seed uint64, o testbed.Options) *history {
	return &history{historyBed: newHistoryBed(t, o), random: rand.New(rand.NewPCG(seed, 0))}
}

type historyStep struct {
	name   string
	weight int
	can    bool
	run    func()
}

func (h *history) steps() []historyStep {
	return []historyStep{
		{"connect", 4, !h.connected, func() { h.reconnect() }},
		{"connect with a scope", 2, !h.connected, h.connectWithScope},
		{"introduce", 2, !h.connected && !h.isolated, h.introduce},
		{"scope", 4, h.connected, func() { h.changeScope(h.randomScope()) }},
		{"narrow", 0, h.connected, func() { h.changeScope(scope.Scope{Export: h.only("shop"), Import: scope.None()}) }},
		{"lift", 0, h.connected, func() { h.changeScope(scope.Scope{}) }},
		{"disconnect", 2, h.connected, h.disconnectWest},
		{"leave", 1, h.connected, func() { h.admin("west", "disconnect", "east"); h.connected = false }},
		{"expire", 2, h.connected, h.expire},
		{"rotate certificates", 1, h.connected && !h.isolated, h.rotateCerts},
		{"rotate gossip keys", 2, !h.isolated, h.rotateKeys},
		{"accept", 1, h.connected && !h.accepted, func() { h.acceptPolicies(true) }},
		{"withdraw", 2, h.accepted, func() { h.acceptPolicies(false) }},
		{"back up", 2, true, h.backUp},
		{"restore", 3, len(h.backups) > 0, h.restore},
		{"isolate", 3, !h.isolated, func() { h.cutOff("node2"); h.isolated = true }},
		{"heal", 1, h.isolated, func() { h.must(h.bed.HealAll(h.Context())); h.isolated = false }},
		{"lose etcd", 2, true, h.loseEtcd},
	}
}

// play runs the named steps, and checks the result of each.
func (h *history) play(names ...string) {
	h.Helper()
	for _, name := range names {
		began := time.Now()
		steps := h.steps()
		steps[slices.IndexFunc(steps, func(s historyStep) bool { return s.name == name })].run()
		h.settle(name)
		h.Logf("%s (%.1fs): connected %t, %s", name, time.Since(began).Seconds(), h.connected, h.granted)
	}
}

func (h *history) randomStep() string {
	var names []string
	for _, s := range h.steps() {
		if s.can {
			names = append(names, slices.Repeat([]string{s.name}, s.weight)...)
		}
	}
	return names[h.random.IntN(len(names))]
}

func (h *history) only(names ...string) scope.Namespaces {
	set, err := scope.Only(names...)
	h.must(err)
	return set
}

func (h *history) randomScope() scope.Scope {
	sets := []scope.Namespaces{{}, h.only(), h.only("shop"), h.only("billing")}
	return scope.Scope{Export: sets[h.random.IntN(len(sets))], Import: sets[h.random.IntN(len(sets))]}
}

func scopeArgs(s scope.Scope) []string {
	return []string{"--export", s.Export.String(), "--import", s.Import.String()}
}

func (h *history) admin(cluster string, args ...string) string {
	h.Helper()
	return h.command(cluster+"/node1", append([]string{"clustermesh"}, args...)...)
}

// decide runs a command in east that must either reach node2 or name it.
func (h *history) decide(followed func(*api.Peer) bool, args ...string) {
	out, code := run(h.T, h.bed, "east/node1", append([]string{"clustermesh"}, args...)...)
	if code != 0 {
		if !h.isolated || !strings.Contains(out, "node2 (") {
			h.Fatalf("%v exits with %d: %s", args, code, out)
		}
		return
	}
	for _, node := range h.nodesOf("east") {
		client := h.bed.Client("east", node)
		peers, err := client.Peers(h.Context())
		client.Close()
		h.must(err)
		i := slices.IndexFunc(peers, func(p api.Peer) bool { return p.Name == "west" && p.State != "left" })
		if i >= 0 && !followed(&peers[i]) {
			h.Errorf("%v has succeeded, but %s has not followed", args, node)
		}
	}
}

func (h *history) changeScope(to scope.Scope) {
	h.granted = to
	h.decide(func(p *api.Peer) bool { return p.Scope == to },
		append([]string{"peers", "set-scope", "west"}, scopeArgs(to)...)...)
}

func (h *history) disconnectWest() {
	h.connected = false
	h.decide(func(*api.Peer) bool { return false }, "disconnect", "west", fmt.Sprint("--force=", h.random.IntN(2) == 0))
}

func (h *history) token(cluster string, flags ...string) string {
	script := `clustermesh token create "$@" 2>/dev/null`
	return strings.TrimSpace(h.command(cluster+"/node1", append([]string{"sh", "-c", script, "sh"}, flags...)...))
}

// joinWith connects two clusters. It tries again only where the product says to wait.
func (h *history) joinWith(joiner, issuer string, tokenFlags []string, flags ...string) {
	h.eventually(joiner+" joins "+issuer, func() string {
		args := append([]string{"clustermesh", "connect", h.token(issuer, tokenFlags...)}, flags...)
		out, code := run(h.T, h.bed, joiner+"/node1", args...)
		if code == 0 {
			return ""
		}
		if !strings.Contains(out, "is rotating its gossip keys") && !strings.Contains(out, "kept in memory") {
			h.Fatalf("%s cannot join %s: %s", joiner, issuer, out)
		}
		return out
	})
}

// reconnect connects in a random direction. The flags are east's.
func (h *history) reconnect(flags ...string) {
	if h.random.IntN(2) == 0 {
		h.joinWith("west", "east", flags)
	} else {
		h.joinWith("east", "west", nil, flags...)
	}
	h.connected, h.reader = true, h.copyOfPeer("east", "west")
}

func (h *history) connectWithScope() {
	to := h.randomScope()
	flags := scopeArgs(to)
	if to.Intersect(h.granted) != to {
		flags = append(flags, "--allow-wider-access")
	}
	h.granted = to
	h.reconnect(flags...)
}

// introduce has west join north, which is east's peer. That grants nothing in east.
func (h *history) introduce() {
	h.joinWith("west", "north", []string{"--introduce"}, "--introduce")
	h.wantConnected("west", "north")
	h.admin("west", "disconnect", "north")
	h.admin("north", "disconnect", "west")
}

// expire lets both certificates expire, and follows the advice of status.
func (h *history) expire() {
	h.must(h.bed.Expire(h.Context(), "east", "west"))
	h.must(h.bed.Expire(h.Context(), "west", "east"))
	h.reconnect()
}

func (h *history) rotateCerts() {
	h.admin("east", "certs", "rotate")
	h.admin("west", "certs", "rotate")
}

// rotateKeys replaces the gossip keys from east or west. Each step depends on the current
// keys, because the automatic rotation after a disconnect may come in between.
func (h *history) rotateKeys() {
	cluster := []string{"east", "west"}[h.random.IntN(2)]
	old := h.gossipKeys(cluster)
	isOld := func(key string) bool { return slices.Contains(old, key) }
	h.eventually("rotating the gossip keys in "+cluster, func() string {
		keys := h.gossipKeys(cluster)
		fresh := slices.DeleteFunc(slices.Clone(keys), isOld)
		step := []string{"add"}
		switch {
		case len(fresh) == len(keys):
			return ""
		case !isOld(keys[0]):
			step = []string{"remove", keys[slices.IndexFunc(keys, isOld)]}
		case len(fresh) > 0:
			step = []string{"use", fresh[0]}
		}
		out, code := run(h.T, h.bed, cluster+"/node1", append([]string{"clustermesh", "keyring"}, step...)...)
		if code != 0 {
			h.Logf("keyring %v: %s", step, out)
		}
		return fmt.Sprint(step, out)
	})
}

func (h *history) acceptPolicies(accept bool) {
	h.accepted = accept
	h.admin("east", "policy", "accept", "west", fmt.Sprint("--undo=", !accept))
}

func (h *history) backUp() {
	h.backups = append(h.backups, filepath.Join(h.TempDir(), "east.json"))
	h.admin("east", "kvstore", "backup", h.backups[len(h.backups)-1])
}

func (h *history) restore() {
	h.admin("east", "kvstore", "restore", "--overwrite", h.backups[h.random.IntN(len(h.backups))])
}

func (h *history) cutOff(node string) {
	h.must(h.bed.Partition(h.Context(), testbed.Partition{A: "east/" + node, B: "east/kvstore", Loss: 100}))
}

// loseEtcd deletes etcd's data. An isolated node then reaches it first.
func (h *history) loseEtcd() {
	etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	h.kill(etcd)
	h.must(os.RemoveAll(h.bed.Internals().Path("east", "kvstore", "data")))
	if h.isolated {
		h.must(h.bed.HealAll(h.Context()))
		h.cutOff("node1")
	}
	h.start(etcd)
	north := h.asPeer("east", "north")
	await := func(key string) {
		h.eventually("north reads "+key, func() string {
			if _, err := north.Get(h.Context(), key); err != nil {
				return err.Error()
			}
			return ""
		})
	}
	await(identity.ClusterKey)
	await(identity.NodeKey("east", "node2"))
	h.awaitLimits("node2") // although node1 may not have reached etcd yet
	h.must(h.bed.HealAll(h.Context()))
	h.isolated = false
	await(identity.NodeKey("east", "node1"))
	h.declareServices("east")
}

func TestShortAccessHistory(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	h := newHistory(t, 1, testbed.Options{Nodes: 1})
	h.play("connect", "back up", "narrow", "restore", "expire", "disconnect", "restore", "connect")
}

// stepsVariable replaces the history, to reproduce a failure in fewer steps.
const stepsVariable = "CAUSEWAY_HISTORY_STEPS"

// TestAccessHistories checks after each step that west has exactly the access that east
// last granted. CAUSEWAY_SEED and CAUSEWAY_ROUNDS change the random part.
func TestAccessHistories(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	seed := rand.Uint64N(1e9)
	if os.Getenv(seedVariable) != "random" {
		seed = numberFrom(t, seedVariable, 1)
	}
	for i, credentials := range []string{"shared", "per-node"} {
		t.Run(credentials, func(t *testing.T) {
			t.Logf("seed %d", seed)
			h := newHistory(t, 2*seed+uint64(i), testbed.Options{
				Clusters: []string{"east", "west", "north"}, Nodes: 2, NodeCredentials: credentials == "per-node",
			})
			h.play("connect", "back up")
			if os.Getenv(stepsVariable) != "" {
				h.play(strings.Split(os.Getenv(stepsVariable), ",")...)
				return
			}
			for range numberFrom(t, roundsVariable, 30) {
				h.play(h.randomStep())
			}
			// Few random histories have a stale node restore what has changed since.
			h.play("heal")
			if !h.connected {
				h.play("connect")
			}
			h.play("lift", "accept", "back up", "isolate", "narrow", "withdraw", "lose etcd")
			h.play("rotate certificates", "rotate gossip keys", "restore", "isolate", "expire", "lose etcd")
			h.play("lift", "isolate", "disconnect", "lose etcd", "introduce")
		})
	}
}

// The commands run on node1, whose agent is rolled back and upgraded.
func TestAccessHistoryAcrossReleases(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	h := newHistory(t, 1, testbed.Options{Nodes: 2})
	rollBack := func(node string) { h.startPrevious("east", node) }
	upgrade := func(node string) {
		agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: node}
		h.kill(agent)
		h.start(agent)
		h.command("east/"+node, "clustermesh", "status", "--wait", "1m")
		h.settle("the upgrade of " + node)
	}
	rollBack("node1")
	rollBack("node2")
	h.play("connect", "back up", "narrow")
	upgrade("node2")
	h.play("lift", "narrow")
	upgrade("node1")
	h.play("restore", "expire")
	h.backups = nil
	h.play("back up")
	rollBack("node1")
	h.play("restore", "expire")
	rollBack("node2")
	h.play("lift")
	upgrade("node1")
	h.play("disconnect", "restore")
}
