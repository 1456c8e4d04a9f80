package peering

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/scope"
	"causeway/kvstore"
)

// meshWorld has clusters that can merge. It fails the test if a change of the gossip
// keys ever leaves a cluster unable to decrypt a connected peer.
type meshWorld struct {
	t   *testing.T
	mu  sync.Mutex
	all []*meshCluster
}

type meshCluster struct {
	*declaring
	base  *cluster
	store kvstore.Store
	info  identity.ClusterInfo
	// install, if not nil, can keep the nodes from installing keys. meshWorld.mu guards it.
	install func(now, next [][]byte) error
}

// configure makes c a cluster of the world. It has the CIDRs of its ID, unless an
// option changes them.
func (w *meshWorld) configure(c *cluster, options ...func(*meshCluster)) *meshCluster {
	m := &meshCluster{base: c, store: c.Store, info: c.Cluster()}
	c.Cluster = func() identity.ClusterInfo { return m.info }
	c.Report = func(string) Report { return Report{} }
	adopt := c.Adopt
	c.Adopt = func(ctx context.Context, keys [][]byte) error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if m.install != nil {
			if err := m.install(m.gossipKeys(), keys); err != nil {
				return err
			}
		}
		defer w.checkGossip()
		return adopt(ctx, keys)
	}
	for _, option := range options {
		option(m)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all = append(w.all, m)
	return m
}

func (w *meshWorld) add(name string, id identity.ClusterID, options ...func(*meshCluster)) (m *meshCluster) {
	g := migrate(newCluster(w.t, name, id, func(c *cluster) { m = w.configure(c, options...) }))
	g.disconnector.notifyTimeout = time.Minute
	m.declaring = &declaring{holderCluster: g, reconciler: NewReconciler(g.holder)}
	return m
}

// twoMeshes returns the meshes a–b and c–d. Both have a cluster with the ID 1.
func twoMeshes(t *testing.T) (w *meshWorld, a, b, c, d *meshCluster) {
	w = &meshWorld{t: t}
	a, b, c, d = w.add("a", 1), w.add("b", 2), w.add("c", 3), w.add("d", 4, withClusterID(1))
	b.joins(a)
	d.joins(c)
	return w, a, b, c, d
}

func withClusterID(id identity.ClusterID) func(*meshCluster) {
	return func(m *meshCluster) { m.info.ID = id }
}

func (m *meshCluster) joins(to *meshCluster) {
	m.base.t.Helper()
	m.base.mustConnect(to.base)
}

func (m *meshCluster) tryJoin(to *meshCluster, o ConnectOptions) (*events, error) {
	return m.base.connect(to.base.token(tokens.Options{}), o)
}

func (m *meshCluster) gossipKeys() [][]byte {
	m.base.mu.Lock()
	defer m.base.mu.Unlock()
	return m.base.keys
}

func (m *meshCluster) connectedWith(other *meshCluster) bool {
	entry, _ := m.store.Get(context.Background(), records.PeerKey(other.info.Name))
	p, err := records.DecodePeer(entry.Key, entry.Value)
	return err == nil && p.State == records.Connected && p.PinnedCA() == other.base.authority.Fingerprint()
}

func (w *meshWorld) setInstall(m *meshCluster, install func(now, next [][]byte) error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	m.install = install
}

func (w *meshWorld) checkGossip() {
	for _, from := range w.all {
		for _, to := range w.all {
			if from.connectedWith(to) && len(keysExcept(from.gossipKeys()[:1], to.gossipKeys())) > 0 {
				w.t.Errorf("%s encrypts gossip with a key that its peer %s does not have", from.info.Name, to.info.Name)
			}
		}
	}
}

// links lists the pairs that are connected in both directions.
func (w *meshWorld) links() string {
	var all []string
	for i, a := range w.all {
		for _, b := range w.all[i+1:] {
			if a.connectedWith(b) && b.connectedWith(a) {
				all = append(all, a.info.Name+b.info.Name)
			}
		}
	}
	return strings.Join(all, " ")
}

// want waits until exactly these links exist, all clusters have the same single key,
// and no merge is left.
func (w *meshWorld) want(links string) {
	w.t.Helper()
	testenv.Succeeds(w.t, "the merge has finished", func() error {
		var errs []error
		if got := w.links(); got != links {
			errs = append(errs, fmt.Errorf("the links are %q, want %q", got, links))
		}
		for _, m := range w.all {
			if keys := m.gossipKeys(); len(keys) != 1 || !bytes.Equal(keys[0], w.all[0].gossipKeys()[0]) {
				errs = append(errs, fmt.Errorf("%s has the gossip keys %v", m.info.Name, fingerprintsOf(keys)))
			}
			errs = append(errs, m.leftovers())
		}
		return errors.Join(errs...)
	})
}

// leftovers describes a cluster's lock and unfinished merges.
func (m *meshCluster) leftovers() error {
	if _, err := m.store.Get(context.Background(), mergeLockKey); err == nil {
		return fmt.Errorf("%s is locked", m.info.Name)
	}
	if records, _ := m.store.List(context.Background(), mergesPrefix); len(records) > 0 {
		return fmt.Errorf("%s has the record %s", m.info.Name, records[0].Value)
	}
	if m.declaring != nil && len(m.agent.MergeProblems()) > 0 {
		return fmt.Errorf("%s reports %q", m.info.Name, m.agent.MergeProblems())
	}
	return nil
}

// unchanged returns a function that waits until the links and keys are as they are now.
func (w *meshWorld) unchanged() func() {
	state := func() string {
		text := w.links()
		for _, m := range w.all {
			text += fmt.Sprint("; ", fingerprintsOf(m.gossipKeys()), len(m.base.readers()), m.leftovers())
		}
		return text
	}
	before := state()
	return func() {
		w.t.Helper()
		testenv.Succeeds(w.t, "nothing has changed", func() error {
			if now := state(); now != before {
				return fmt.Errorf("got %s, want %s", now, before)
			}
			return nil
		})
	}
}

func (m *meshCluster) awaitProblem(parts ...string) {
	m.t.Helper()
	testenv.Succeeds(m.t, "status shows the merge", func() error {
		problems := strings.Join(m.agent.MergeProblems().Messages(), "\n")
		if slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(problems, part) }) {
			return fmt.Errorf("got %q, want %q", problems, parts)
		}
		return nil
	})
}

const fullMeshOfFour = "ab ac ad bc bd cd"

func TestMergeJoinsTwoMeshes(t *testing.T) {
	w, a, b, c, d := twoMeshes(t)
	users := []string{a.peer("b").User, c.peer("d").User}
	key := d.gossipKeys()
	e, err := b.tryJoin(c, ConnectOptions{})
	if err != nil {
		t.Fatalf("%v\n%s", err, e)
	}
	if got := w.links(); got != fullMeshOfFour {
		t.Errorf("connect returned with the links %q", got)
	}
	w.want(fullMeshOfFour)
	for _, line := range []string{
		"a, b will switch to the gossip keys", "also connecting b–d, a–c, a–d", "connecting a with d (3 of 3)",
		"merged the meshes of b and c",
	} {
		if !strings.Contains(e.String(), line) {
			t.Errorf("no %q in\n%s", line, e)
		}
	}
	if !slices.Equal(users, []string{a.peer("b").User, c.peer("d").User}) || !reflect.DeepEqual(a.gossipKeys(), key) {
		t.Error("an existing connection was replaced, or the issuer's mesh changed its key")
	}
}

func TestIsolatedMergeLinksOnePair(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	for name, byToken := range map[string]bool{"by the token": true, "by the joiner": false} {
		t.Run(name, func(t *testing.T) {
			w, a, b, c, d := twoMeshes(t)
			mustGet[*events](t)(b.connect(c.token(tokens.Options{Isolated: byToken}), ConnectOptions{Isolated: !byToken}))
			w.want("ab bc cd")
			a.joins(d) // The meshes already share their keys.
			w.want(fullMeshOfFour)
		})
	}
}

func TestMergeHidesClustersFromAScopedPeer(t *testing.T) {
	w := &meshWorld{t: t}
	a := w.add("a", 1)
	c := w.add("c", 3)
	secret := w.add("secret", 4)
	w.add("b", 2).joins(a)
	secret.joins(c)
	mustGet[*events](t)(a.tryJoin(c, ConnectOptions{Isolated: true}))
	w.want("ac ab csecret")
	must(t, c.records.Update(t.Context(), c.peer("a"), func(p *records.Peer) { p.Scope.Export = scope.None() }))
	h := newSurveyHold(t.Context())
	defer h.release()
	all := mustGet[mergeplan.Mesh](t)(a.merger.surveyMesh(h, &rpc.SurveyRequest{}))
	if _, named := all.Find("secret"); named || len(all) != 4 {
		t.Errorf("the survey found %+v", all)
	}
}

func TestMergeSwitchesTheSmallerMeshAndAllBehindIt(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	w, a, b, c, d := twoMeshes(t)
	mustGet[*events](t)(w.add("x", 5).tryJoin(d, ConnectOptions{Isolated: true}))
	w.add("y", 6).joins(a)
	w.add("z", 7).joins(a)
	key := a.gossipKeys()
	mustGet[*events](t)(b.tryJoin(c, ConnectOptions{Isolated: true}))
	w.want("ab ay az bc by bz cd dx yz")
	if !reflect.DeepEqual(c.gossipKeys(), key) {
		t.Error("the larger mesh changed its key")
	}
}

func TestClusterWithPeersUsesTheTokenOfOneWithout(t *testing.T) {
	w := &meshWorld{t: t}
	a := w.add("a", 1)
	b := w.add("b", 2)
	c := w.add("c", 3)
	b.joins(a)
	a.joins(c)
	w.want("ab ac bc")
}

// None of these conflicts involves the two clusters that run the connect.
func TestMergeFindsConflictsBeforeAnyChange(t *testing.T) {
	likeD := func(m *meshCluster) {
		d := peeringtest.Cluster("d", 4)
		m.info.PodCIDRs = d.PodCIDRs
		m.info.ServiceCIDRs = d.ServiceCIDRs
	}
	for name, tc := range map[string]struct {
		name   string
		option func(*meshCluster)
		want   string
	}{
		"name": {"d", func(*meshCluster) {}, "both meshes have a cluster named d"},
		"aliases": {"b", func(m *meshCluster) {
			likeD(m)
			// This is enough for only one of d and e.
			m.base.Aliases = []netip.Prefix{
				netip.MustParsePrefix("100.104.0.0/16"), netip.MustParsePrefix("100.105.0.0/24"),
			}
		}, "b has no free /16 for the alias of e's"},
		"requirement": {"b", func(m *meshCluster) {
			m.base.Requires = []string{"ipv6"}
		}, "to connect b with d: cluster d lacks ipv6"},
	} {
		t.Run(name, func(t *testing.T) {
			ipv6 := func(m *meshCluster) { m.info.Capabilities = append(m.info.Capabilities, "ipv6") }
			w := &meshWorld{t: t}
			a := w.add("a", 1, ipv6)
			c := w.add("c", 3, ipv6)
			w.add(tc.name, 2, tc.option).joins(a)
			w.add("d", 4).joins(c)
			w.add("e", 5, likeD, ipv6).joins(c)
			verify := w.unchanged()
			_, err := a.tryJoin(c, ConnectOptions{})
			wantError(t, err, tc.want)
			if !errors.As(err, new(*ConflictError)) {
				t.Errorf("got %T", err)
			}
			verify()
		})
	}
}

func TestMergeResumesWhenAClusterReturns(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	for down, before := range map[string]string{"a": "ab bc bd cd", "d": "ab ac bc cd"} {
		t.Run(down, func(t *testing.T) {
			w, a, b, c, d := twoMeshes(t)
			absent := map[string]*meshCluster{"a": a, "d": d}[down]
			absent.stopHolder()
			key := absent.gossipKeys()
			_, err := b.tryJoin(c, ConnectOptions{})
			wantError(t, err, "connected with c, but the merge is unfinished", "cluster "+down+" does not respond")
			if got := w.links(); got != before || !reflect.DeepEqual(b.gossipKeys(), key) {
				t.Errorf("the links are %q, or the mesh with the absent cluster changed its key", got)
			}
			b.awaitProblem("merge with the mesh of c is unfinished", "a–d", "cluster "+down+" does not respond")
			// The record outlives the process that wrote it.
			b.stopHolder()
			b.startHolder()
			absent.startHolder()
			b.clock.set(minMergeRetry)
			w.want(fullMeshOfFour)
		})
	}
}

func TestMergeForgetsADisconnectedCluster(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	w, a, b, c, d := twoMeshes(t)
	d.stopHolder()
	_, err := b.tryJoin(c, ConnectOptions{})
	wantError(t, err, "the merge is unfinished")
	mustGet[Disconnected](t)(c.Disconnect(t.Context(), "d", true))
	b.clock.set(minMergeRetry)
	w.want("ab ac bc")
	if a.state("d") != "" {
		t.Errorf("a has d as %q", a.state("d"))
	}
}

func TestMergeNeedsOneMeshWithAllClustersUp(t *testing.T) {
	w, a, b, c, d := twoMeshes(t)
	a.stopHolder()
	d.stopHolder()
	verify := w.unchanged()
	token := c.token(tokens.Options{})
	_, err := b.connect(token, ConnectOptions{})
	wantError(t, err, "each has a cluster that does not respond", "wait for one of them")
	verify()
}

var errNodeLags = errors.New("a node does not have the keys")

func TestMergeRollsBackKeysThatAClusterDoesNotAccept(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	w, a, b, c, _ := twoMeshes(t)
	w.setInstall(a, func(_, next [][]byte) error {
		if len(next) > 1 {
			return errNodeLags
		}
		return nil
	})
	verify := w.unchanged()
	token := c.token(tokens.Options{})
	_, err := b.connect(token, ConnectOptions{})
	wantError(t, err, "the mesh of b keeps its gossip keys", errNodeLags.Error())
	verify()

	// The token has revealed the keys to b, and still works for b only.
	_, err = newCluster(t, "x", 9).connect(token, ConnectOptions{})
	wantError(t, err, "only valid for cluster b")
	w.setInstall(a, nil)
	mustGet[*events](t)(b.connect(token, ConnectOptions{}))
	w.want(fullMeshOfFour)
}

func TestInterruptedKeySwitchResumes(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	w, a, b, c, _ := twoMeshes(t)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	w.setInstall(a, func(now, next [][]byte) error {
		if !bytes.Equal(now[0], next[0]) {
			interrupt()
			return errNodeLags
		}
		return nil
	})
	token := c.token(tokens.Options{})
	if err := b.Connect(ctx, token, ConnectOptions{}, func(Event) {}); err == nil {
		t.Fatal("the connect succeeded")
	}
	b.awaitProblem("the gossip keys are being switched", "the last attempt failed")
	w.setInstall(a, nil)
	b.clock.set(minMergeRetry)
	w.want("ab cd")
	mustGet[*events](t)(b.connect(token, ConnectOptions{}))
	w.want(fullMeshOfFour)
}

// The connect must not advise taking a mesh apart, because the switch resumes.
func TestMergeWaitsForTheJoinersOwnKeys(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	w, _, b, c, _ := twoMeshes(t)
	w.setInstall(b, func(now, next [][]byte) error {
		if !bytes.Equal(now[0], next[0]) {
			return errNodeLags
		}
		return nil
	})
	token := c.token(tokens.Options{})
	_, err := b.connect(token, ConnectOptions{})
	wantError(t, err, "clusters b and c do not use the same gossip keys yet")
	w.setInstall(b, nil)
	b.clock.set(minMergeRetry)
	w.want("ab cd")
	mustGet[*events](t)(b.connect(token, ConnectOptions{}))
	w.want(fullMeshOfFour)
}

func TestConcurrentMergesInOppositeDirections(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	w, a, b, c, d := twoMeshes(t)
	var connects sync.WaitGroup
	for joiner, token := range map[*meshCluster]string{a: c.token(tokens.Options{}), d: b.token(tokens.Options{})} {
		connects.Go(func() {
			if e, err := joiner.connect(token, ConnectOptions{Isolated: true}); err != nil {
				t.Errorf("%v\n%s", err, e)
			}
		})
	}
	connects.Wait()
	w.want("ab ac bd cd")
}

func TestPeeringsConvergeInAnyOrder(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	for seed := range uint64(10) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			w := &meshWorld{t: t}
			w.add("a", 1)
			w.add("b", 2)
			w.add("c", 3, withClusterID(1))
			w.add("d", 4, withClusterID(2))
			var all []*declaring
			var peerings [][2]*declaring
			for _, i := range random.Perm(len(w.all)) {
				c := w.all[i].declaring
				for _, other := range all {
					peerings = append(peerings, [2]*declaring{c, other}, [2]*declaring{other, c})
				}
				all = append(all, c)
			}
			random.Shuffle(len(peerings), func(i, j int) { peerings[i], peerings[j] = peerings[j], peerings[i] })
			if seed%2 == 0 { // Few random orders begin with two meshes.
				declareBoth(all[0], all[1])
				declareBoth(all[2], all[3])
				converge(t, all...)
			}
			for _, p := range peerings {
				p[0].declare(p[1].Self.Cluster, testSecret, p[1].endpoint)
				if random.IntN(3) == 0 {
					continue // It is applied together with the next.
				}
				var rounds sync.WaitGroup
				for _, c := range all {
					rounds.Go(c.round)
				}
				rounds.Wait()
			}
			converge(t, all...)
			w.want(fullMeshOfFour)
		})
	}
}

func TestRetireSteps(t *testing.T) {
	old := gossip.NewKey()
	next := gossip.NewKey()
	type keys = [][]byte
	finish := mergeRecord{Retire: fingerprintsOf(keys{old})}
	rollBack := mergeRecord{Retire: fingerprintsOf(keys{next}), Rollback: true}
	for name, tc := range map[string]struct {
		now    keys
		record mergeRecord
		want   []keys
	}{
		"accepted":                {keys{old, next}, finish, []keys{{next, old}, {next}}},
		"used here":               {keys{next, old}, finish, []keys{{next, old}, {next}}},
		"removed here":            {keys{next}, finish, []keys{{next}}},
		"switched back":           {keys{old}, finish, nil},
		"rollback":                {keys{old, next}, rollBack, []keys{{old}}},
		"rolled back here":        {keys{old}, rollBack, []keys{{old}}},
		"overtaken by a switch":   {keys{next, old}, rollBack, nil},
		"switched to those since": {keys{next}, rollBack, nil},
	} {
		if got := retireSteps(tc.now, tc.record); !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: got %d steps, want %d, or their keys differ", name, len(got), len(tc.want))
		}
	}
}
