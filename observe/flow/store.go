package flow

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/lb"
)

// StoreConfig configures a [Store].
type StoreConfig struct {
	Node    string // CLUSTER/NODE
	Version string
	// Capacity is the number of records that are kept. A quarter as many drops and
	// failures are kept after they were overwritten.
	Capacity int
}

// Store holds one node's recent records in a ring buffer, and its graph. It is
// the [Observer] of that node, whichever scope is requested. Writers never wait
// for readers: a reader has only a cursor, and is told what was overwritten.
type Store struct {
	cfg     StoreConfig
	started time.Time

	mu   sync.Mutex
	ring []*Record
	// next is the next sequence number. The first record has 1.
	next uint64
	// complete is the time of the latest record that was lost or overwritten.
	complete time.Time
	failures failureBuffer
	behind   bool
	lost     map[string]uint64 // by Lost.Where
	losses   []loss
	// changed is closed by the next write. It is nil if no reader is waiting.
	changed chan struct{}
	rate    [60]struct{ second, count int64 }
	edges   edgeTable
}

// loss is a recent loss, kept for the readers of buffered records.
type loss struct {
	Lost
	time time.Time
}

const maxLosses = 64

var _ Observer = (*Store)(nil)

// NewStore returns an empty Store.
func NewStore(cfg StoreConfig) *Store {
	now := time.Now()
	return &Store{
		cfg: cfg, started: now, complete: now, next: 1,
		ring: make([]*Record, max(cfg.Capacity, 1)), lost: map[string]uint64{},
		failures: failureBuffer{capacity: cfg.Capacity / 4, complete: now},
	}
}

// Add sets the records' Node and Sequence and stores them. They must not be
// modified afterwards.
func (s *Store) Add(records ...*Record) {
	if len(records) == 0 {
		return
	}
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range records {
		r.Node = s.cfg.Node
		r.Sequence = s.next
		slot := &s.ring[s.next%uint64(len(s.ring))]
		if old := *slot; old != nil {
			s.complete = wait.Latest(s.complete, old.Time)
			s.failures.keep(old)
		}
		*slot = r
		s.next++
		s.edges.add(r, now)
	}
	second := &s.rate[now.Unix()%int64(len(s.rate))]
	if second.second != now.Unix() {
		second.second, second.count = now.Unix(), 0
	}
	second.count += int64(len(records))
	s.wake()
}

// Lose counts records that did not reach the Store. See [Lost] for where.
func (s *Store) Lose(where string, count uint64) {
	if count == 0 {
		return
	}
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lost[where] += count
	s.complete = now
	s.failures.complete = now
	s.wake()
	if n := len(s.losses); n > 0 && s.losses[n-1].Where == where && now.Sub(s.losses[n-1].time) < time.Second {
		s.losses[n-1].Count += count
		return
	}
	if len(s.losses) == maxLosses {
		s.losses = append(s.losses[:0], s.losses[1:]...)
	}
	s.losses = append(s.losses, loss{Lost{Node: s.cfg.Node, Count: count, Where: where}, now})
}

// SetBehind marks a time in which new records are delayed. The Store's state then
// claims no completeness, so that nobody concludes that a packet never arrived.
func (s *Store) SetBehind(behind bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.behind = behind
}

// Losses returns the number of records lost in one place since the start. For
// "reader" it is the sum over all readers.
func (s *Store) Losses(where string) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lost[where]
}

func (s *Store) wake() {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// oldest returns the first sequence number that is buffered. s.mu must be held.
func (s *Store) oldest() uint64 { return s.next - min(s.next-1, uint64(len(s.ring))) }

// State describes the buffer.
func (s *Store) State() NodeState {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	state := NodeState{
		Node: s.cfg.Node, Version: s.cfg.Version, Started: s.started, Complete: s.complete,
		Buffered: s.next - s.oldest(), Capacity: uint64(len(s.ring)), Seen: s.next - 1,
		Lost: s.lost[InKernel] + s.lost[InProxy], FailuresComplete: s.failures.complete,
	}
	if s.behind {
		state.Complete = now
		state.FailuresComplete = now
	}
	for _, second := range s.rate {
		if now.Unix()-second.second < int64(len(s.rate)) {
			state.Rate += float64(second.count)
		}
	}
	state.Rate /= min(max(now.Sub(s.started), time.Second), time.Minute).Seconds()
	return state
}

// Nodes returns this node's state.
func (s *Store) Nodes(_ context.Context, scope Scope) ([]NodeState, error) {
	if err := scope.Check(); err != nil {
		return nil, err
	}
	return []NodeState{s.State()}, nil
}

// Graph returns this node's graph. The window is rounded up to whole buckets
// and limited to [MaxWindow]. Zero means one minute.
func (s *Store) Graph(_ context.Context, scope Scope, window time.Duration) (Graph, error) {
	if err := scope.Check(); err != nil {
		return Graph{}, err
	}
	if window <= 0 {
		window = time.Minute
	}
	now := time.Now()
	cluster, _, _ := strings.Cut(s.cfg.Node, "/")
	s.mu.Lock()
	g := s.edges.graph(cluster, now, min(window, MaxWindow))
	g.Lost = s.lostSince(now.Add(-g.Window))
	s.mu.Unlock()
	g.Window = min(g.Window, max(now.Sub(s.started), time.Second))
	return MergeGraphs(g), nil
}

// lostSince counts the recent losses. s.mu must be held.
func (s *Store) lostSince(since time.Time) (count uint64) {
	for _, l := range s.losses {
		if !l.time.Before(since) {
			count += l.Count
		}
	}
	return count
}

// ServiceGraph implements [Observer].
func (s *Store) ServiceGraph(_ context.Context, scope Scope, service string) (Graph, error) {
	if err := cmp.Or(scope.Check(), CheckService(service)); err != nil {
		return Graph{}, err
	}
	return s.ServiceGraphView(service, func(EdgeKey) bool { return true }), nil
}

// ServiceGraphView is [Store.ServiceGraph] with only the traffic that shows accepts.
// Its argument has the Service, both ends' clusters and the source's namespace.
func (s *Store) ServiceGraphView(service string, shows func(EdgeKey) bool) Graph {
	now := time.Now()
	g := Graph{Window: MaxWindow}
	if now.Sub(s.started) < MaxWindow {
		g.Restarted = []NodeState{{Node: s.cfg.Node, Started: s.started, Complete: s.started}}
	}

	s.mu.Lock()
	points := s.edges.services.read(lb.ParseName(service), now)
	g.Lost = s.lostSince(now.Add(-MaxWindow))
	if now.Sub(s.edges.services.overflowed) < MaxWindow {
		g.Omitted = 1
	}
	s.mu.Unlock()

	// shows may read the agent's tables, so it runs without the lock.
	cluster, _, _ := strings.Cut(s.cfg.Node, "/")
	for key, points := range points {
		if shows(EdgeKey{From: key.from.vertex(), To: Vertex{Cluster: key.server}, Service: service}) {
			g.Series = append(g.Series, Series{From: cluster, To: key.server, Points: points})
		}
	}
	return MergeGraphs(g)
}
