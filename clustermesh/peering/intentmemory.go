package peering

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/internal/intent"
	"causeway/internal/problem"
	"causeway/kvstore"
)

// memory is one process's copy of the intents and records. Unlike etcd, it never
// goes back to an older state. It does no I/O.
type memory struct {
	mu sync.Mutex
	// stored and records mirror etcd. Each is nil until it has been listed.
	stored  map[string]storedIntent
	records *Peers
	// copies has the intents that no other one covers, by peer. They are not merged,
	// because only a process with the CA key could seal the result.
	copies map[string][]storedIntent
	// latest has the last record that each peer's intent accepted.
	latest map[string]Peer
	// wiped is true from a loss of etcd's data until the next call of missing.
	wiped bool
	// loaded is true once copies has what an earlier process has saved.
	loaded bool
}

func newMemory() *memory {
	return &memory{copies: map[string][]storedIntent{}, latest: map[string]Peer{}}
}

// load adds the result of an earlier process's save.
func (m *memory) load(saved []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.loaded = true
	if len(saved) == 0 {
		return nil
	}
	var values []json.RawMessage
	if err := json.Unmarshal(saved, &values); err != nil {
		return err
	}
	for _, value := range values {
		i, err := decodeIntent(value)
		if err != nil {
			return err
		}
		m.keep(i)
	}
	return nil
}

// inherit adds an earlier process's records. Like any other copy, one outlasts etcd's
// only while its intent is active.
func (m *memory) inherit(records []Peer) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range records {
		if p.State == Connected && len(m.copies[p.Name()]) > 0 {
			m.latest[p.Name()] = p
		}
	}
}

// foreign reports whether the cluster has rejected all intents of a lost record, as
// after a new installation on this node.
func (m *memory) foreign(p Peer) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	copies, had := m.copies[p.Name()]
	return had && len(copies) == 0 && m.record(p.Name()) == nil
}

func (m *memory) isLoaded() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.loaded
}

// covers reports whether another node's copy has nothing new.
func (m *memory) covers(i storedIntent) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.known(i.Peer).Covers(i.Intent)
}

// prune drops the expired copies that etcd no longer has.
func (m *memory) prune(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stored == nil || m.records == nil {
		return
	}
	for peer := range m.copies {
		if _, stored := m.stored[peer]; !stored &&
			(peerState{storedIntent{Intent: m.known(peer)}, m.record(peer)}).expired(now) {
			delete(m.copies, peer)
			delete(m.latest, peer)
		}
	}
}

func (m *memory) all() (all []storedIntent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, peer := range slices.Sorted(maps.Keys(m.copies)) {
		all = append(all, m.copies[peer]...)
	}
	return all
}

func (m *memory) keep(i storedIntent) {
	copies := slices.DeleteFunc(m.copies[i.Peer], func(old storedIntent) bool { return i.Covers(old.Intent) })
	if !slices.ContainsFunc(copies, func(old storedIntent) bool { return old.Covers(i.Intent) }) {
		copies = append(copies, i)
	}
	m.copies[i.Peer] = copies
}

// discard drops a copy that the cluster will never accept.
func (m *memory) discard(i storedIntent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.copies[i.Peer] = slices.DeleteFunc(m.copies[i.Peer], func(c storedIntent) bool { return c.key() == i.key() })
}

func (m *memory) known(peer string) intent.Intent {
	i := m.stored[peer].Intent
	for _, c := range m.copies[peer] {
		i = i.Merge(c.Intent)
	}
	return i
}

func (m *memory) setIntents(events []kvstore.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stored == nil {
		m.stored = map[string]storedIntent{}
	}
	for _, e := range events {
		peer := strings.TrimPrefix(e.Key, intentPrefix)
		delete(m.stored, peer)
		if i := intentAt(peer, e.Value); i.Seal != "" {
			m.stored[peer] = i
			m.keep(i)
		}
	}
}

func (m *memory) setRecords(records Peers) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.records, m.wiped = &records, m.wiped || records.Lost
}

func (m *memory) record(peer string) *Peer {
	if i := slices.IndexFunc(m.records.List, func(p Peer) bool { return p.Name() == peer }); i >= 0 {
		return &m.records.List[i]
	}
	return nil
}

// displaced reports whether etcd has lost p, the record of an active connection, or
// has a stale node's record of an earlier one instead.
func (m *memory) displaced(p Peer) bool {
	link := m.known(p.Name()).Link
	if link.Value.State != intent.Active || link.Value.Connection != p.Connection() {
		return false
	}
	stored := m.stored[p.Name()]
	now := m.record(p.Name())
	return (m.stored != nil && (stored.Lost || stored.Link.Version < link.Version)) ||
		(now != nil && link.Value.Rejects(now.Connection()))
}

// vanished names the peers that have an active intent but no record, although etcd has
// not lost it. Either the record was deleted, or its watch is behind.
func (m *memory) vanished() (peers []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for peer, p := range m.latest {
		if m.records != nil && m.record(peer) == nil && !m.displaced(p) && m.known(peer).Link.Value.State == intent.Active {
			peers = append(peers, peer)
		}
	}
	return peers
}

// effective returns the records to apply. ok is false until they have been listed.
// delayed names the peers whose records are in etcd, but have yet to be delivered.
func (m *memory) effective(delayed []string) (_ Peers, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.records == nil {
		return Peers{}, false
	}
	for _, p := range m.records.List {
		if _, ok := p.within(m.known(p.Name())); ok {
			m.latest[p.Name()] = p
		}
	}
	out := Peers{Damaged: maps.Clone(m.records.Damaged)}
	for _, peer := range slices.Sorted(maps.Keys(m.latest)) {
		p, ok := m.latest[peer].within(m.known(peer))
		switch now := m.record(peer); {
		case !ok || (now == nil && p.State != Connected):
			delete(m.latest, peer)
		case (now != nil && now.Connection() == p.Connection()) || m.displaced(p) || slices.Contains(delayed, peer):
			out.List = append(out.List, p)
		}
	}
	return out, true
}

// missing adds to r what etcd lacks.
func (m *memory) missing(r repairs) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stored == nil || m.records == nil {
		return
	}
	for peer, copies := range m.copies {
		for _, c := range copies {
			if m.wiped || !m.stored[peer].Covers(c.Intent) {
				r.intents[c.key()] = c
			}
		}
	}
	for peer, p := range m.latest {
		// Restoring a record that exists repairs its user, which an intent may change.
		behind := m.wiped || !m.stored[peer].Covers(m.known(peer))
		if (behind && m.record(peer) != nil) || m.displaced(p) {
			r.records[peer] = p
		}
	}
	m.wiped = false
}

// states returns what etcd has of each peer. Its two parts may be of different times.
func (m *memory) states() (all []peerState) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stored == nil || m.records == nil {
		return nil
	}
	intents := maps.Clone(m.stored)
	for _, p := range m.records.List {
		if _, found := intents[p.Name()]; !found {
			intents[p.Name()] = intentAt(p.Name(), nil)
		}
	}
	for peer, i := range intents {
		if m.records.Damaged[PeerKey(peer)] == nil {
			all = append(all, peerState{i, m.record(peer)})
		}
	}
	slices.SortFunc(all, func(a, b peerState) int { return cmp.Compare(a.Peer, b.Peer) })
	return all
}

// Problems names the peers whose records etcd has lost, and warns of too many former
// peers. It needs a running [Decisions.WatchAccess].
func (d *Decisions) Problems() problem.List {
	advice := "run clustermesh kvstore restore with a backup that has it, " +
		"or run clustermesh disconnect in both clusters and connect them again"
	if why := d.withheld.Load(); why != nil {
		advice = fmt.Sprintf("it is not written back yet, because %s: start them, or restore a backup", *why)
	}
	states := d.memory.states()
	all := formerPeersProblem(states)
	for _, state := range states {
		if state.Lost {
			all = append(all, problem.New(problem.Peer, "etcd has lost the connection with cluster %s", state.Peer).
				Fix("%s", advice).
				About(problem.Cluster, state.Peer))
		}
	}
	return all
}
