package etcd

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
)

// managed stands in for the controller of servers that have a roster.
type managed struct {
	*Membership
	t       *testing.T
	members []*process
	file    string
}

func newManaged(t *testing.T, n int) *managed {
	m := &managed{t: t, members: newMembers(t, n), file: filepath.Join(t.TempDir(), "roster")}
	for _, p := range m.members {
		p.config.RosterFile = m.file
		p.captureLog(t)
	}
	c := m.members[0].config
	peer := Config{Endpoints: []string{c.ListenClient}, CAFile: c.CAFile, CertFile: c.CertFile, KeyFile: c.KeyFile}
	must(t, peer.Complete())
	m.Membership = NewMembership(Config{CAFile: c.CAFile, CertFile: c.Root.CertFile, KeyFile: c.Root.KeyFile}, peer.TLS)
	t.Cleanup(m.Close)
	return m
}

func (m *managed) list(survivor string, indexes ...int) {
	r := Roster{Members: map[string]string{}, Token: "token", Survivor: survivor}
	for _, i := range indexes {
		r.Members[m.members[i].config.Name] = m.members[i].config.Members.ListenPeer
	}
	text, err := json.Marshal(r)
	must(m.t, err)
	must(m.t, os.WriteFile(m.file+".new", text, 0o600))
	must(m.t, os.Rename(m.file+".new", m.file))
}

func (m *managed) observe() (states []ServerState, quorum bool) {
	var all []Server
	for _, p := range m.members {
		all = append(all, Server{p.config.ListenClient, p.config.Members.ListenPeer})
	}
	states, quorum, err := m.Observe(m.t.Context(), all, slices.Repeat([]bool{true}, len(all)))
	must(m.t, err)
	return states, quorum
}

func (m *managed) join(i int) {
	m.members[i].begin(m.t)
	testenv.Eventually(m.t, "the learner is promoted", func() bool {
		s, _ := m.observe()
		return s[i].Healthy && (!s[i].Learner || m.Promote(m.t.Context(), s[i].ID) == nil)
	})
	m.members[i].waitReady(m.t)
}

func TestSingleMemberMoves(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := newManaged(t, 2)
	old := m.members[0]
	next := m.members[1]
	m.list("", 0)
	old.start(t)
	client := old.dial(t, func(c *Config) { c.Spare = []string{"https://" + next.config.ListenClient} })
	put(t, client, kvstore.Prefix+"a", []byte("1"))

	m.list("", 0, 1)
	m.join(1)
	testenv.Eventually(t, "the first member is removed", func() bool {
		s, quorum := m.observe()
		if quorum && s[0].ID != 0 {
			_, _ = m.Remove(t.Context(), s[0].ID, s[1].ID)
		}
		return quorum && s[0].ID == 0
	})
	old.kill()
	testenv.Eventually(t, "the client follows", func() bool {
		e, err := client.Get(t.Context(), kvstore.Prefix+"a")
		return err == nil && string(e.Value) == "1"
	})

	// A server that is not listed, or whose peer is down, forms no second store.
	m.list("", 1)
	old.wipe(t)
	old.begin(t)
	old.wantWaiting(t, "is not on the list")
	next.kill()
	m.list("", 0, 1)
	old.wantWaiting(t, "is unavailable")
	if s, quorum := m.observe(); !s[0].Empty || s[1].Empty || quorum {
		t.Errorf("the servers are %+v, quorum %t", s, quorum)
	}
}

func TestSurvivorContinuesAlone(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := newManaged(t, 3)
	m.list("", 0, 1, 2)
	startAll(t, m.members)
	last := m.members[2]
	put(t, last.dial(t, nil), kvstore.Prefix+"a", []byte("1"))
	m.members[0].kill()
	m.members[1].kill()

	m.list(last.config.Name, 2)
	line, _ := last.stdout.ReadString('\n')
	if line != "kvstore: most members are lost, so this one restarts to continue alone with its data\n" {
		t.Fatalf("the survivor printed %q", line)
	}
	last.kill()
	last.start(t)
	last.has(t, "a", "1")

	m.list("", 1, 2)
	m.members[1].wipe(t)
	m.join(1)
	m.members[1].has(t, "a", "1")
}
