package balance

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
)

// simulation sends an open-loop load through each node's real balancer to pods
// with bounded concurrency, in simulated time. The nodes are in east.
type simulation struct {
	chance *rand.Rand
	now    time.Duration
	events events
	nodes  []*bench
	pods   map[lb.TargetKey]*simPod
	east   []*simPod
	west   []*simPod
	// random draws service times from an exponential distribution.
	random bool
	tally  *tally
}

type simPod struct {
	rtt, service time.Duration
	// free has the time at which each worker is done.
	free []time.Duration
	// patience is the wait for a worker beyond which it responds with 503.
	patience time.Duration
	// status is an error with which it responds at once, or 0.
	status int
}

const (
	simService = 20 * time.Millisecond
	simWorkers = 4
	simTimeout = 2 * time.Second
)

// newSimulation gives east some pods, and west four times as many.
func newSimulation(nodes, pods int, rtt time.Duration, change func(*lb.L7Options)) *simulation {
	s := &simulation{chance: rand.New(rand.NewPCG(1, uint64(nodes))), pods: map[lb.TargetKey]*simPod{}}
	updates := []state.Update{{Cluster: &state.Cluster{Name: "west", RTT: rtt}}}
	for i := range 5 * pods {
		t := target("east", i)
		p := &simPod{service: simService, free: make([]time.Duration, simWorkers), patience: time.Second}
		if i < pods {
			s.east = append(s.east, p)
		} else {
			t, p.rtt, s.west = target("west", i), rtt, append(s.west, p)
		}
		s.pods[t.TargetKey] = p
		updates = append(updates, state.Update{Target: t})
	}
	for range nodes {
		b := newBench(func(o *lb.L7Options) {
			o.Algorithm = lb.LeastLatency
			if change != nil {
				change(o)
			}
		})
		b.elapsed = func() time.Duration { return s.now }
		b.random = s.chance.Uint64
		b.port().next.Store(s.chance.Uint64())
		b.port().fastest.chance = s.chance
		b.Apply(append(updates, state.Update{Synced: true}))
		s.nodes = append(s.nodes, b)
	}
	return s
}

// run sends a multiple of east's normal capacity for some seconds. Requests count
// in the run in which they end.
func (s *simulation) run(load float64, seconds int) *tally {
	const tick = 100 * time.Millisecond
	s.tally = new(tally)
	gap := float64(simService) / (load * simWorkers * float64(len(s.east)))
	for at, end := s.now, s.now+time.Duration(seconds)*time.Second; at < end; {
		before := at
		at += time.Duration(s.chance.ExpFloat64() * gap)
		for len(s.events) > 0 && s.events[0].at <= at {
			e := heap.Pop(&s.events).(event)
			s.now = e.at
			e.do()
		}
		s.now = at
		if at/tick > before/tick {
			for _, b := range s.nodes {
				b.pass((at/tick - before/tick) * tick)
			}
		}
		port, _ := s.nodes[s.chance.IntN(len(s.nodes))].Port(web)
		port.Arrived()
		s.attempt(port, &Query{Request: get("/")}, at)
	}
	return s.tally
}

func (s *simulation) attempt(port *Port, q *Query, began time.Duration) {
	e, err := port.Pick(q)
	if err != nil {
		panic(err)
	}
	attempt := new(Attempt)
	attempt.Start(e, q)
	status, took := s.serve(s.pods[e.Target().TargetKey])
	heap.Push(&s.events, event{s.now + min(took, simTimeout), func() {
		if took > simTimeout {
			status = 0
			attempt.End(Abandoned)
		} else {
			attempt.End(OutcomeOfResponse(status, -1))
		}
		q.Tried = append(q.Tried, e)
		if status == 503 && port.Retry(len(q.Tried)) {
			s.attempt(port, q, began)
			return
		}
		s.tally.add(e.Target().Local, status == 200, s.now-began)
	}})
}

func (s *simulation) serve(p *simPod) (status int, took time.Duration) {
	const hop = 200 * time.Microsecond
	worker := &p.free[slices.Index(p.free, slices.Min(p.free))]
	switch {
	case p.status != 0:
		return p.status, p.rtt + hop
	case *worker-s.now > p.patience:
		return 503, p.rtt + hop
	}
	factor := 0.95 + s.chance.Float64()/10
	if s.random {
		factor = s.chance.ExpFloat64()
	}
	*worker = max(*worker, s.now) + time.Duration(factor*float64(p.service))
	return 200, *worker - s.now + p.rtt + hop
}

type tally struct {
	inEast, failures int
	latencies        []time.Duration
}

func (t *tally) add(local, ok bool, took time.Duration) {
	t.latencies = append(t.latencies, took)
	if local {
		t.inEast++
	}
	if !ok {
		t.failures++
	}
}

// local and failed are percentages.
func (t *tally) local() float64  { return 100 * float64(t.inEast) / float64(len(t.latencies)) }
func (t *tally) failed() float64 { return 100 * float64(t.failures) / float64(len(t.latencies)) }

func (t *tally) p99() time.Duration {
	slices.Sort(t.latencies)
	return t.latencies[len(t.latencies)*99/100]
}

func (t *tally) String() string {
	return fmt.Sprintf("%.1f %% local, %.2f %% failed, p99 %v", t.local(), t.failed(), t.p99().Round(time.Millisecond))
}

type event struct {
	at time.Duration
	do func()
}

type events []event

func (h events) Len() int           { return len(h) }
func (h events) Less(i, j int) bool { return h[i].at < h[j].at }
func (h events) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *events) Push(e any)        { *h = append(*h, e.(event)) }

func (h *events) Pop() any {
	e := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return e
}
