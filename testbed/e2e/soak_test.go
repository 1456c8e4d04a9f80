package e2e

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
)

var (
	soakDuration = flag.Duration("soak-duration", 0, "duration of TestSoak, which always has one round of events")
	soakSeed     = flag.Uint64("soak-seed", 1, "seed of TestSoak's events; 0 picks one")
	soakHold     = flag.Duration("soak-hold", 0, "how long a failed TestSoak keeps its test-bed for inspection")
)

const (
	// soakTimeout is when a slow operation counts as failed, and soakSlow when it
	// is logged.
	soakTimeout, soakSlow = 2 * time.Minute, 3 * time.Second
	// soakPause is the mean time between events.
	soakPause = 3 * time.Second
)

// TestSoak runs many features together under churn, rotations and restarts; see
// docs/develop/testing.md#soak-test.
//
// Of its Redis, PostgreSQL, WebSocket and gRPC sessions, a third are busy, a third rarely
// used and a third idle, and only the gRPC server and the proxies send keepalives. It also
// fails if more than 50 requests fail before they leave a broken version, or if they do not
// return after its repair. The first third of a run is warm-up.
func TestSoak(t *testing.T) {
	testenv.Release(t, testenv.Applications)
	testenv.Tools(t, "setpriv", "psql", "redis-cli", "redis-server")
	testenv.PostgreSQL(t)
	needBareMachines(t)
	parallel(t)
	defer func() {
		if t.Failed() {
			wait.Sleep(t.Context(), *soakHold)
		}
	}()
	seed := cmp.Or(*soakSeed, uint64(rand.Uint32()))
	s := newSoakBed(t, seed)
	t.Logf("seed %d, duration %v, test-bed %s", seed, *soakDuration, s.bed.Dir())
	s.deploy()
	probes := s.probes()
	// A denial means something only if the request works without the rules.
	s.awaitProbes(probes, false)
	s.restrict()
	s.awaitProbes(probes, true)
	s.must(s.healthy())

	s.journal = &soakJournal{t: t, began: time.Now(), tallies: map[string]*soakTally{}}
	ctx, stop := context.WithCancel(t.Context())
	var traffic sync.WaitGroup
	defer traffic.Wait()
	defer stop()
	s.startSessions(ctx, &traffic)
	for _, p := range probes {
		traffic.Go(func() { s.repeatProbe(ctx, p) })
	}
	usage := newSoakUsage(s)
	s.runEvents(usage)
	end := s.journal.now()
	for _, node := range soakHosts {
		s.journal.check("last key rotation", node, func() error { return s.awaitRotation(node) })
	}
	stop()
	traffic.Wait()
	t.Logf("seed %d, after %v:\n%s", seed, end.Round(time.Second), s.journal.table())
	usage.judge(end)
}

// runEvents runs shuffled rounds of all events. Samples are taken between events,
// when every process is up.
func (s *soakBed) runEvents(usage *soakUsage) {
	for round := 1; round == 1 || s.journal.now() < *soakDuration; round++ {
		events := s.events()
		s.random.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
		for _, e := range events {
			if round > 1 && s.journal.now() >= *soakDuration {
				break
			}
			s.journal.event(e.kind + " " + e.at)
			s.journal.check("event: "+e.kind, e.at, func() error { return e.run(e.at) })
			wait.Sleep(s.Context(), time.Duration(s.random.Int64N(int64(2*soakPause))))
			usage.sample()
		}
		s.journal.check("status", "all nodes", s.healthy)
		s.Logf("round %d is over: %s; %s", round, s.journal.totals(), usage.totals())
	}
}

// soakJournal counts checks, and reports each failure with the events before it.
type soakJournal struct {
	t     *testing.T
	began time.Time

	mu      sync.Mutex
	recent  []string
	tallies map[string]*soakTally
}

type soakTally struct {
	count, failed int
	slowest       time.Duration
	// logged counts the lines since the last event, to keep an outage readable.
	logged int
}

func (j *soakJournal) now() time.Duration { return time.Since(j.began) }

// stamp includes the time of day, which the agents' logs use.
func (j *soakJournal) stamp() string {
	return fmt.Sprintf("%s (%v)", time.Now().Format("15:04:05.000"), j.now().Round(time.Second))
}

func (j *soakJournal) event(text string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	line := j.stamp() + " " + text
	j.t.Log(line)
	j.recent = append(j.recent[max(0, len(j.recent)-3):], line)
	for _, tally := range j.tallies {
		tally.logged = 0
	}
}

// check records an operation, and reports whether it succeeded.
func (j *soakJournal) check(kind, subject string, operation func() error) bool {
	began := time.Now()
	err := operation()
	took := time.Since(began).Round(time.Millisecond)

	j.mu.Lock()
	defer j.mu.Unlock()
	tally := cmp.Or(j.tallies[kind], new(soakTally))
	j.tallies[kind] = tally
	tally.count++
	tally.slowest = max(tally.slowest, took)
	if err != nil {
		tally.failed++
		tally.logged++
		if tally.logged <= 10 {
			j.t.Errorf("%s VIOLATION %s, %s, after %v: %v\npreceding events:\n  %s",
				j.stamp(), kind, subject, took, err, strings.Join(j.recent, "\n  "))
		}
	} else if took > soakSlow && !strings.HasPrefix(kind, "event") {
		j.t.Logf("%s slow: %s, %s took %v", j.stamp(), kind, subject, took)
	}
	return err == nil
}

func (j *soakJournal) totals() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	var count, failed int
	for _, tally := range j.tallies {
		count += tally.count
		failed += tally.failed
	}
	return fmt.Sprintf("%d checks, %d violations", count, failed)
}

func (j *soakJournal) table() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	rows := []string{"CHECK\tCOUNT\tVIOLATIONS\tSLOWEST"}
	for _, kind := range slices.Sorted(maps.Keys(j.tallies)) {
		tally := j.tallies[kind]
		rows = append(rows, fmt.Sprintf("%s\t%d\t%d\t%v", kind, tally.count, tally.failed, tally.slowest))
	}
	return alignColumns(rows)
}

func alignColumns(rows []string) string {
	var out strings.Builder
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.Join(rows, "\n"))
	w.Flush()
	return out.String()
}
