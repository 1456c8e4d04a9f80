package history

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/observe/api"
)

// TestEventsAgreeWithTheRequests plays random outages on three nodes, and compares what a
// reader of the history is told at many moments with what has become of the requests.
func TestEventsAgreeWithTheRequests(t *testing.T) {
	const seeds = 40
	kinds := map[api.EventKind]int{}
	queries := 0
	for seed := range uint64(seeds) {
		bubble.Test(t, func(t *testing.T) {
			s := newStory(t, seed)
			s.play()

			queries += s.queries
			for _, e := range s.read(false) {
				kinds[e.Kind]++
			}
		})
	}

	t.Logf("%d histories, read %d times: %v", seeds, queries, kinds)
	for _, kind := range []api.EventKind{api.EventFailover, api.EventServiceDown, api.EventRecovered, api.EventUnknown} {
		if kinds[kind] == 0 {
			t.Errorf("no history has an event of the kind %s", kind)
		}
	}
}

// story is one random history.
type story struct {
	*bed
	seed  uint64
	rand  *rand.Rand
	nodes []*reporter
	// uneven means that a repair reaches each node at another time. A history can then be
	// true only if all of them report, so they do.
	uneven  bool
	queries int
	log     []string
	start   time.Time
}

type reporter struct {
	name  string
	proxy *fakeProxy
	// agent is nil while it is down.
	agent *agent
}

func newStory(t *testing.T, seed uint64) *story {
	s := &story{bed: newBed(t, proxied, "east", "west"), seed: seed, rand: rand.New(rand.NewPCG(seed, 0)), start: time.Now()}
	s.uneven = seed%4 == 0
	for i := range 3 {
		name := fmt.Sprint("node", i)
		s.nodes = append(s.nodes, &reporter{name: name, proxy: s.addProxy(name), agent: s.bed.start(name)})
	}
	return s
}

func (s *story) play() {
	faults := [][]string{{"west"}, {"east"}, {"east", "west"}, {"east", "west"}}
	for range 2 {
		s.pass(2 + s.rand.IntN(6))
		s.setFault(faults[s.rand.IntN(len(faults))])
		s.pass(4 + s.rand.IntN(30))
		s.setFault(nil)
	}

	// With clients and answers again, the history must find its end.
	s.note("all report")
	for _, n := range s.nodes {
		n.proxy.set(func(w *proxyWorld) { *w = proxyWorld{patience: 2} })
		if n.agent == nil {
			n.agent = s.bed.start(n.name)
		}
	}
	time.Sleep(quietTime + time.Minute)

	events := s.read(false)
	s.check(events)
	if n := len(events); n > 0 && events[n-1].Kind != api.EventRecovered {
		s.fail(events, "the history does not end with the recovery")
	}
}

func (s *story) setFault(clusters []string) {
	for _, n := range s.nodes {
		s.note("for %s, %v fail", n.name, clusters)
		n.proxy.fail(clusters...)
		if s.uneven && clusters == nil {
			s.pass(s.rand.IntN(8))
		}
	}
}

// pass lets steps of a few seconds go by, with a mishap and a query in each.
func (s *story) pass(steps int) {
	for range steps {
		time.Sleep(3*time.Second + time.Duration(s.rand.IntN(4000))*time.Millisecond)
		if !s.uneven {
			s.disturb(s.nodes[s.rand.IntN(len(s.nodes))])
		}
		s.check(s.read(!s.uneven))
	}
}

func (s *story) disturb(n *reporter) {
	switch s.rand.IntN(6) {
	case 0, 1:
		n.proxy.set(func(w *proxyWorld) {
			w.silent = !w.silent
			s.note("the proxy of %s is silent: %t", n.name, w.silent)
		})
	case 2:
		n.proxy.set(func(w *proxyWorld) {
			w.idle = !w.idle
			s.note("%s is idle: %t", n.name, w.idle)
		})
	case 3:
		s.note("the proxy of %s is replaced", n.name)
		n.proxy.set(func(w *proxyWorld) { w.patience = 2 + s.rand.IntN(20) })
		n.proxy.replace()
	case 4:
		s.note("the agent of %s starts: %t", n.name, n.agent == nil)
		if n.agent == nil {
			n.agent = s.bed.start(n.name)
			return
		}
		n.agent.stop()
		n.agent = nil
	}
}

// read merges the nodes' events. With lossy, some do not answer in time.
func (s *story) read(lossy bool) []api.Event {
	s.queries++
	var all []NodeEvents
	for _, n := range s.nodes {
		if n.agent == nil || (lossy && s.rand.IntN(5) == 0) {
			all = append(all, NodeEvents{Node: n.name, Silent: true})
		} else {
			all = append(all, n.agent.NodeEvents(0))
		}
	}
	return Merge(all, time.Now())
}

func (s *story) check(events []api.Event) {
	for _, e := range events {
		failed := func(before, after time.Duration) bool {
			return slices.ContainsFunc(s.nodes, func(n *reporter) bool {
				return n.proxy.failedWithin(e.At.Add(-before), e.At.Add(after))
			})
		}

		switch e.Kind {
		case api.EventRecovered:
			// An outage that begins between two polls may follow a recovery by a moment.
			if failed(2*proxyInterval, -proxyInterval) && failed(0, 2*proxyInterval) {
				s.fail(events, "requests fail during the recovery at %s", e.At.Sub(s.start))
			}
		case api.EventServiceDown, api.EventFailover:
			// A report covers the time since the one before.
			if !failed(maxAge+proxyInterval, 0) {
				s.fail(events, "no request has failed before the outage at %s", e.At.Sub(s.start))
			}
		}
	}
}

func (s *story) note(format string, args ...any) {
	s.log = append(s.log, fmt.Sprint(time.Since(s.start), " ", fmt.Sprintf(format, args...)))
}

func (s *story) fail(events []api.Event, format string, args ...any) {
	s.Helper()
	var lines []string
	for _, e := range events {
		lines = append(lines, fmt.Sprint(e.At.Sub(s.start), " ", e.Describe()))
	}
	s.Fatalf("seed %d: %s\n\n%s\n\n%s", s.seed, fmt.Sprintf(format, args...), strings.Join(s.log, "\n"), strings.Join(lines, "\n"))
}
