package agent

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/fake"
)

// simEtcd is a cluster's etcd with its users. It implements peering.Administrator.
type simEtcd struct {
	world   *simWorld
	cluster string
	address netip.AddrPort
	ca      *pki.Authority
	// root is never disconnected.
	root     *fake.Memory
	listener net.Listener

	mu   sync.Mutex
	down bool
	// clients has the machine of each client, which is nil for the controller.
	clients map[*fake.Memory]*simMachine
	users   map[string]string
	// readers are woken when the users change.
	readers map[chan struct{}]bool
	ring    gossip.Ring

	snapshot      *fake.MemorySnapshot
	snapshotUsers map[string]string
}

func newSimEtcd(w *simWorld, cluster string, ip netip.Addr) *simEtcd {
	ca, err := pki.NewAuthority(cluster, time.Now())
	w.must(err)
	e := &simEtcd{
		world: w, cluster: cluster, address: netip.AddrPortFrom(ip, 2379), ca: ca, root: fake.NewMemory(),
		clients: map[*fake.Memory]*simMachine{}, users: map[string]string{}, readers: map[chan struct{}]bool{},
		ring: gossip.Ring{At: 1, Keys: [][]byte{bytes.Repeat([]byte{1}, 32)}},
	}
	w.must(castore.Put(w.ctx, e.root, ca))
	e.serveHandshakes()
	return e
}

// serveHandshakes is for the preflight checks of connect.
func (e *simEtcd) serveHandshakes() {
	request := pki.Request{User: "server", Server: true, Hosts: []string{e.address.Addr().String()}, Validity: 24 * time.Hour}
	pair, err := e.ca.Issue(request, time.Now())
	e.world.must(err)
	cert, err := pair.TLS()
	e.world.must(err)

	e.listener = tls.NewListener(e.world.network.listen(e.address), &tls.Config{Certificates: []tls.Certificate{cert}})
	e.world.tasks.Go(func() {
		for {
			conn, err := e.listener.Accept()
			if err != nil {
				return
			}
			_ = conn.(*tls.Conn).Handshake() // The client reports a failure.
			conn.Close()
		}
	})
}

func (e *simEtcd) close() {
	e.listener.Close()
	for client := range e.clients {
		client.Close()
	}
}

func (e *simEtcd) client(m *simMachine) *fake.Memory {
	client := e.root.Client()
	e.mu.Lock()
	e.clients[client] = m
	e.mu.Unlock()
	e.updateClients()
	return client
}

// updateClients connects the clients that can reach etcd, and disconnects the others.
func (e *simEtcd) updateClients() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for client, m := range e.clients {
		switch {
		case client.Status().LastError == kvstore.ErrClosed.Error():
			delete(e.clients, client)
		case e.down || (m != nil && m.cut.Load()):
			client.Disconnect()
		default:
			client.Reconnect()
		}
	}
}

func (e *simEtcd) setUp(up bool) {
	e.mu.Lock()
	e.down = !up
	e.mu.Unlock()
	e.world.network.setCut(e.address.Addr(), !up)
	e.updateClients()
}

// replace restarts etcd with other data.
func (e *simEtcd) replace(users map[string]string, data func()) {
	wasUp := !e.down
	e.setUp(false)
	data()
	e.world.must(castore.Put(e.world.ctx, e.root, e.ca))
	e.changeUsers(func() { e.users = users })
	e.setUp(wasUp)
}

func (e *simEtcd) wipe() { e.replace(map[string]string{}, e.root.Wipe) }

func (e *simEtcd) revert() {
	e.replace(maps.Clone(e.snapshotUsers), func() { e.root.Restore(e.snapshot) })
}

func (e *simEtcd) save() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.snapshot = e.root.Snapshot()
	e.snapshotUsers = maps.Clone(e.users)
}

func (e *simEtcd) changeUsers(change func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	change()
	for reader := range e.readers {
		wait.Notify(reader)
	}
}

func (e *simEtcd) GrantRead(_ context.Context, user, prefix string) error {
	e.changeUsers(func() { e.users[user] = prefix })
	return nil
}

func (e *simEtcd) Revoke(_ context.Context, user string) error {
	e.changeUsers(func() { delete(e.users, user) })
	return nil
}

func (e *simEtcd) CheckFilter(context.Context) error { return nil }
func (e *simEtcd) Close() error                      { return nil }

// currentRing stands in for gossip, whose nodes would all have the newest keys.
func (e *simEtcd) currentRing() gossip.Ring {
	var stored gossipkeys.StoredRing
	entry, _ := e.root.Get(context.Background(), gossipkeys.RingKey)

	e.mu.Lock()
	defer e.mu.Unlock()
	if json.Unmarshal(entry.Value, &stored) == nil && stored.At > e.ring.At {
		e.ring = gossip.Ring(stored)
	}
	return e.ring
}

func (e *simEtcd) adoptRing(_ context.Context, keys [][]byte) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.ring = gossip.Ring{At: max(e.ring.At+1, uint64(time.Now().UnixMilli())), Keys: keys}
	return nil
}

// selection returns what a peer's user may read. ok is false if that is nothing.
func (e *simEtcd) selection(user string) (s etcd.Selection, ok bool) {
	e.mu.Lock()
	prefix, known := e.users[user]
	e.mu.Unlock()

	filter := peerstore.ReadFilter{Cluster: e.cluster}
	var inputs [][]byte
	for _, key := range filter.Inputs(user) {
		entry, _ := e.root.Get(context.Background(), key)
		inputs = append(inputs, entry.Value)
	}
	s = filter.Compile(user, inputs)
	return s, known && (prefix == kvstore.Prefix || !s.Provisional)
}

// simPeerStore is a peer's client, which needs a user and is subject to the read filter.
type simPeerStore struct {
	*fake.Memory
	etcd *simEtcd
	user func() string
}

func (s *simPeerStore) Watch(ctx context.Context, prefix string) <-chan kvstore.Batch {
	out := make(chan kvstore.Batch)
	go func() {
		defer close(out)
		s.filter(ctx, prefix, out)
	}()
	return out
}

func (s *simPeerStore) filter(ctx context.Context, prefix string, out chan<- kvstore.Batch) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	users := make(chan struct{}, 1)
	s.etcd.changeUsers(func() { s.etcd.readers[users] = true })
	defer s.etcd.changeUsers(func() { delete(s.etcd.readers, users) })

	data := s.Memory.Watch(ctx, prefix)
	records := s.Memory.Watch(ctx, records.PeersPrefix)
	view := simView{stored: map[string]kvstore.Entry{}, shown: map[string][]byte{}}
	var selection etcd.Selection
	for allowed := false; ; {
		var batch kvstore.Batch
		open := true
		select {
		case batch, open = <-data:
			view.store(batch)
		case _, open = <-records:
		case <-users:
		}
		if !open {
			return
		}

		if batch.Listed || len(batch.Events) == 0 {
			before := selection.ID
			selection, allowed = s.etcd.selection(s.user())
			view.relist = view.relist || !allowed || selection.ID != before
		}
		if !allowed {
			s.Fail(kvstore.ErrDenied)
			continue
		}
		s.Fail(nil)

		batch = view.show(batch.Events, selection)
		if view.revision == 0 || (!batch.Listed && len(batch.Events) == 0) {
			continue
		}
		select {
		case out <- batch:
		case <-ctx.Done():
			return
		}
	}
}

// simView turns etcd's entries into those that a peer's watch delivers.
type simView struct {
	stored   map[string]kvstore.Entry
	shown    map[string][]byte
	revision int64
	relist   bool
}

func (v *simView) store(batch kvstore.Batch) {
	v.revision = batch.Revision
	v.relist = v.relist || batch.Listed
	for _, e := range batch.Events {
		delete(v.stored, e.Key)
		if e.Kind == kvstore.EventPut {
			v.stored[e.Key] = e.Entry
		}
	}
}

func (v *simView) show(events []kvstore.Event, s etcd.Selection) kvstore.Batch {
	keys := map[string]bool{}
	for _, e := range events {
		keys[e.Key] = true
	}
	if v.relist {
		for _, key := range slices.Concat(slices.Collect(maps.Keys(v.stored)), slices.Collect(maps.Keys(v.shown))) {
			keys[key] = true
		}
	}

	var deleted, put []kvstore.Event
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		entry, visible := v.stored[key]
		if visible && s.Admit != nil {
			entry.Value, visible = s.Admit(key, entry.Value)
		}

		switch before, had := v.shown[key]; {
		case visible && (!had || !bytes.Equal(before, entry.Value)):
			v.shown[key] = entry.Value
			put = append(put, kvstore.Event{Kind: kvstore.EventPut, Entry: entry})
		case !visible && had:
			delete(v.shown, key)
			deleted = append(deleted, kvstore.Event{Kind: kvstore.EventDelete, Key: key, Revision: v.revision})
		}
	}

	batch := kvstore.Batch{Events: append(deleted, put...), Listed: v.relist, Revision: v.revision}
	v.relist = false
	return batch
}
