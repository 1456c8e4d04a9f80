package peering

import (
	"errors"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/internal/dev/testenv"
	"causeway/internal/scope"
	"causeway/kvstore"
)

// chain returns the mesh a–b–c, in which b's scope hides c from a.
func chain(t *testing.T) (w *meshWorld, a, b, c *meshCluster) {
	t.Parallel()
	w = &meshWorld{t: t}
	reports := func(m *meshCluster) {
		m.base.Report = func(string) Report { return Report{GossipKeys: fingerprintsOf(m.gossipKeys())} }
	}
	a, b, c = w.add("a", 1, reports), w.add("b", 2, reports), w.add("c", 3, reports)
	token := b.token(tokens.Options{Isolated: true, Scope: scope.Scope{Import: scope.None()}})
	mustGet[*events](t)(a.connect(token, ConnectOptions{}))
	mustGet[*events](t)(c.tryJoin(b, ConnectOptions{Isolated: true}))
	a.setRing(1, b.gossipKeys())
	c.setRing(1, b.gossipKeys())
	return w, a, b, c
}

func (m *meshCluster) setRing(at uint64, keys [][]byte) {
	m.base.mu.Lock()
	defer m.base.mu.Unlock()
	m.base.keys = keys
	must(m.t, m.store.Put(m.t.Context(), gossipkeys.RingKey, records.Encode(gossipkeys.StoredRing{At: at, Keys: keys})))
}

// awaitExpiry advances the clock to the next rotation, once that is scheduled.
func (m *meshCluster) awaitExpiry() {
	m.t.Helper()
	testenv.Eventually(m.t, "a rotation is scheduled", func() bool {
		e := m.holders.expiry.Load()
		return e != nil && len(e.Keys) > 0
	})
	m.clock.set(time.Until(m.holders.expiry.Load().Due))
}

func (m *meshCluster) awaitKeysWithout(old [][]byte) {
	m.t.Helper()
	testenv.Eventually(m.t, "the old keys are gone", func() bool { return len(keysExcept(old, m.gossipKeys())) == len(old) })
}

func TestManualKeyChangesReachClustersBehindAPeer(t *testing.T) {
	w, a, _, c := chain(t)
	old := gossip.Fingerprint(a.gossipKeys()[0])
	key := gossip.NewKey()
	change := func(step gossip.KeyChange) error { return a.agent.Keys.Change(t.Context(), step) }
	wantError(t, change(gossip.KeyChange{Remove: old}), "in use")
	wantError(t, change(gossip.KeyChange{Add: key[:8]}), "8 bytes")
	wantError(t, change(gossip.KeyChange{}), "no key")

	w.setInstall(c, func(_, next [][]byte) error {
		if len(next) > 1 {
			return errNodeLags
		}
		return nil
	})
	wantError(t, change(gossip.KeyChange{Add: key}), "a cluster of its mesh")
	wantError(t, change(gossip.KeyChange{Use: gossip.Fingerprint(key)}), "a cluster of its mesh")
	w.setInstall(c, nil)
	must(t, errors.Join(change(gossip.KeyChange{Use: gossip.Fingerprint(key)}), change(gossip.KeyChange{Remove: old})))
	if got := c.gossipKeys(); !reflect.DeepEqual(got, [][]byte{key}) {
		t.Errorf("c has the keys %v", fingerprintsOf(got))
	}
}

func TestConcurrentKeyRotations(t *testing.T) {
	w, a, _, _ := chain(t)
	old := a.gossipKeys()
	var rotations sync.WaitGroup
	for _, m := range w.all {
		rotations.Go(func() {
			if err := m.rotator.rotate(t.Context(), false); err != nil {
				t.Error(err)
			}
		})
	}
	rotations.Wait()
	w.want("ab bc")
	a.awaitKeysWithout(old)
}

func TestKeysRotateAfterADisconnectOnceAllPeersRespond(t *testing.T) {
	_, a, b, c := chain(t)
	old := b.gossipKeys()
	c.stopHolder()
	mustGet[Disconnected](t)(b.Disconnect(t.Context(), "a", false))
	b.awaitExpiry()
	testenv.Eventually(t, "status names the peer", func() bool {
		return strings.Contains(strings.Join(b.agent.Keys.Problems().Messages(), ""), "cluster c")
	})
	if !reflect.DeepEqual(b.gossipKeys(), old) {
		t.Error("the keys changed without c")
	}
	c.startHolder()
	c.awaitKeysWithout(old)
	testenv.Eventually(t, "status is ok", func() bool { return len(b.agent.Keys.Problems()) == 0 })
	if len(keysExcept(b.gossipKeys(), a.gossipKeys())) == 0 {
		t.Error("the disconnected cluster has the new key")
	}
}

func TestKeysRotateOnASchedule(t *testing.T) {
	w, a, b, c := chain(t)
	old := a.gossipKeys()
	var secret kvstore.Entry
	testenv.Succeeds(t, "c has a seal secret", func() (err error) {
		secret, err = c.store.Get(t.Context(), sealSecretKey)
		return err
	})
	a.clock.set(keyScheduleDelay)
	a.awaitExpiry()
	b.clock.set(keyLifetime)
	c.clock.set(keyLifetime)
	c.awaitKeysWithout(old)
	w.want("ab bc")
	if now, err := c.store.Get(t.Context(), sealSecretKey); err != nil || reflect.DeepEqual(now.Value, secret.Value) {
		t.Errorf("the seal secret was not replaced: %v", err)
	}
}

func TestNewerKeysRepairOlderOnes(t *testing.T) {
	w, a, b, _ := chain(t)
	must(t, b.rotator.rotate(t.Context(), false))
	w.want("ab bc")
	current := b.gossipKeys()
	a.setRing(gossip.GeneratedAt, [][]byte{gossip.NewKey()})
	must(t, a.agent.Keys.Repair(t.Context(), "b"))
	wantError(t, a.rotator.rotate(t.Context(), false), "cluster b has newer gossip keys")
	testenv.Succeeds(t, "b is unlocked", func() error { return b.agent.Keys.Repair(t.Context(), "a") })
	if !reflect.DeepEqual(a.gossipKeys(), current) {
		t.Error("the rebuilt cluster lacks the mesh's key")
	}
	w.want("ab bc")
}

// Former peers have the same keys until the rotation that follows their disconnect.
func TestConnectSurvivesARotationAfterPreflight(t *testing.T) {
	w, _, b, _ := chain(t)
	d := w.add("d", 4)
	d.setRing(1, b.gossipKeys())
	rotate := sync.OnceFunc(func() { must(t, d.rotator.rotate(t.Context(), false)) })
	must(t, b.Connect(t.Context(), d.token(tokens.Options{}), ConnectOptions{Isolated: true}, func(e Event) {
		if e.Stage == StageJoin {
			rotate()
		}
	}))
	w.want("ab bc bd")
}
