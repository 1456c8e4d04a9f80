package peerstore

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/internal/intent"
	"causeway/kvstore"
)

// Memory is one process's copy of the intents and records. Unlike etcd, it never
// goes back to an older state. It does no I/O.
type Memory struct {
	mu sync.Mutex
	// stored and records mirror etcd. Each is nil until it has been listed.
	stored  map[string]StoredIntent
	records *records.Peers
	// copies has the intents that no other one covers, by peer. They are not merged,
	// because only a process with the CA key could seal the result.
	copies map[string][]StoredIntent
	// latest has the last record that each peer's intent accepted.
	latest map[string]records.Peer
	// wiped is true from a loss of etcd's data until the next call of missing.
	wiped bool
	// loaded is true once copies has what an earlier process has saved.
	loaded bool
}

func NewMemory() *Memory {
	return &Memory{copies: map[string][]StoredIntent{}, latest: map[string]records.Peer{}}
}

// Load adds the result of an earlier process's save.
func (m *Memory) Load(saved []byte) error {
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
		i, err := DecodeIntent(value)
		if err != nil {
			return err
		}
		m.keep(i)
	}
	return nil
}

// Inherit adds an earlier process's records. Like any other copy, one outlasts etcd's
// only while its intent is active.
func (m *Memory) Inherit(applied []records.Peer) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range applied {
		if p.State == records.Connected && len(m.copies[p.Name()]) > 0 {
			m.latest[p.Name()] = p
		}
	}
}

// Foreign reports whether the cluster has rejected all intents of a lost record, as
// after a new installation on this node.
func (m *Memory) Foreign(p records.Peer) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	copies, had := m.copies[p.Name()]
	return had && len(copies) == 0 && m.record(p.Name()) == nil
}

func (m *Memory) IsLoaded() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.loaded
}

// Covers reports whether another node's copy has nothing new.
func (m *Memory) Covers(i StoredIntent) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.known(i.Peer).Covers(i.Intent)
}

// Prune drops the expired copies that etcd no longer has.
func (m *Memory) Prune(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stored == nil || m.records == nil {
		return
	}
	for peer := range m.copies {
		if _, stored := m.stored[peer]; !stored &&
			(State{StoredIntent{Intent: m.known(peer)}, m.record(peer)}).expired(now) {
			delete(m.copies, peer)
			delete(m.latest, peer)
		}
	}
}

func (m *Memory) All() (all []StoredIntent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, peer := range slices.Sorted(maps.Keys(m.copies)) {
		all = append(all, m.copies[peer]...)
	}
	return all
}

func (m *Memory) keep(i StoredIntent) {
	copies := slices.DeleteFunc(m.copies[i.Peer], func(old StoredIntent) bool { return i.Covers(old.Intent) })
	if !slices.ContainsFunc(copies, func(old StoredIntent) bool { return old.Covers(i.Intent) }) {
		copies = append(copies, i)
	}
	m.copies[i.Peer] = copies
}

// Discard drops a copy that the cluster will never accept.
func (m *Memory) Discard(i StoredIntent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.copies[i.Peer] = slices.DeleteFunc(m.copies[i.Peer], func(c StoredIntent) bool { return c.Key() == i.Key() })
}

func (m *Memory) known(peer string) intent.Intent {
	i := m.stored[peer].Intent
	for _, c := range m.copies[peer] {
		i = i.Merge(c.Intent)
	}
	return i
}

func (m *Memory) SetIntents(events []kvstore.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stored == nil {
		m.stored = map[string]StoredIntent{}
	}
	for _, e := range events {
		peer := strings.TrimPrefix(e.Key, IntentPrefix)
		delete(m.stored, peer)
		if i := intentAt(peer, e.Value); i.Seal != "" {
			m.stored[peer] = i
			m.keep(i)
		}
	}
}

func (m *Memory) SetRecords(records records.Peers) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.records, m.wiped = &records, m.wiped || records.Lost
}

func (m *Memory) record(peer string) *records.Peer {
	if i := slices.IndexFunc(m.records.List, func(p records.Peer) bool { return p.Name() == peer }); i >= 0 {
		return &m.records.List[i]
	}
	return nil
}

// displaced reports whether etcd has lost p, the record of an active connection, or
// has a stale node's record of an earlier one instead.
func (m *Memory) displaced(p records.Peer) bool {
	link := m.known(p.Name()).Link
	if link.Value.State != intent.Active || link.Value.Connection != p.Connection() {
		return false
	}
	stored := m.stored[p.Name()]
	now := m.record(p.Name())
	return (m.stored != nil && (stored.Lost || stored.Link.Version < link.Version)) ||
		(now != nil && link.Value.Rejects(now.Connection()))
}

// Vanished names the peers that have an active intent but no record, although etcd has
// not lost it. Either the record was deleted, or its watch is behind.
func (m *Memory) Vanished() (peers []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for peer, p := range m.latest {
		if m.records != nil && m.record(peer) == nil && !m.displaced(p) && m.known(peer).Link.Value.State == intent.Active {
			peers = append(peers, peer)
		}
	}
	return peers
}

// Effective returns the records to apply. ok is false until they have been listed.
// delayed names the peers whose records are in etcd, but have yet to be delivered.
func (m *Memory) Effective(delayed []string) (_ records.Peers, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.records == nil {
		return records.Peers{}, false
	}
	for _, p := range m.records.List {
		if _, ok := p.Within(m.known(p.Name())); ok {
			m.latest[p.Name()] = p
		}
	}
	out := records.Peers{Damaged: maps.Clone(m.records.Damaged)}
	for _, peer := range slices.Sorted(maps.Keys(m.latest)) {
		p, ok := m.latest[peer].Within(m.known(peer))
		switch now := m.record(peer); {
		case !ok || (now == nil && p.State != records.Connected):
			delete(m.latest, peer)
		case (now != nil && now.Connection() == p.Connection()) || m.displaced(p) || slices.Contains(delayed, peer):
			out.List = append(out.List, p)
		}
	}
	return out, true
}

// Missing adds to r what etcd lacks.
func (m *Memory) Missing(r Repairs) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stored == nil || m.records == nil {
		return
	}
	for peer, copies := range m.copies {
		for _, c := range copies {
			if m.wiped || !m.stored[peer].Covers(c.Intent) {
				r.Intents[c.Key()] = c
			}
		}
	}
	for peer, p := range m.latest {
		// Restoring a record that exists repairs its user, which an intent may change.
		behind := m.wiped || !m.stored[peer].Covers(m.known(peer))
		if (behind && m.record(peer) != nil) || m.displaced(p) {
			r.Records[peer] = p
		}
	}
	m.wiped = false
}

// States returns what etcd has of each peer. Its two parts may be of different times.
func (m *Memory) States() (all []State) {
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
		if m.records.Damaged[records.PeerKey(peer)] == nil {
			all = append(all, State{i, m.record(peer)})
		}
	}
	slices.SortFunc(all, func(a, b State) int { return cmp.Compare(a.Peer, b.Peer) })
	return all
}

// Repairs has the copies to write back. They stay until that succeeds, because a
// failure may leave a record without its etcd user.
type Repairs struct {
	Intents map[string]StoredIntent // by key
	Records map[string]records.Peer
}
