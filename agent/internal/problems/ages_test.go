package problems

import (
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/problem"
	"causeway/observe/api"
)

func TestProblemsAreDatedOnlyIfTheirStartWasSeen(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var found problem.List
		table := new(Table)
		table.Register(func() problem.List { return found })

		// since reports the problems after a pause, and returns the start of the last one.
		since := func(pause time.Duration, problems ...problem.Problem) time.Time {
			time.Sleep(pause)
			found = problems
			var s api.Status
			table.Report(&s)
			return s.ProblemDetails[len(problems)-1].Since
		}
		full := func(name string, waiting int) problem.Problem {
			return problem.New(problem.MapFull, "%d entries wait", waiting).About(problem.Object, name)
		}
		start := time.Now()

		if got := since(0, full("old", 1)); !got.IsZero() {
			t.Errorf("a problem of the first report began at %v", got)
		}
		if got := since(20*time.Second, full("old", 1), full("new", 1)); !got.IsZero() {
			t.Errorf("a problem that began within the last 20 s is dated %v", got)
		}
		if got := since(70*time.Second, full("old", 1), full("new", 2)); !got.Equal(start.Add(20 * time.Second)) {
			t.Errorf("the new problem began at %v", got)
		}
		if got := since(time.Second, full("new", 2).Began(start)); !got.Equal(start) {
			t.Errorf("a problem that states its start began at %v", got)
		}
		if got := since(time.Second, full("new", 2), full("new", 3)); !got.IsZero() {
			t.Errorf("a problem has taken the start %v from another with its key", got)
		}
		if got := since(time.Hour, full("new", 2)); !got.IsZero() {
			t.Errorf("after an hour without a report, the problem began at %v", got)
		}
	})
}

func TestPeersStateIsDatedFromItsChange(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		table := new(Table)
		seen := func(pause time.Duration, state string) time.Time {
			time.Sleep(pause)
			return table.PeerStatesSeen([]api.Peer{{Name: "west", State: state}})[0]
		}

		seen(0, api.PeerLeft)
		seen(time.Second, api.PeerConnected)
		changed := time.Now()
		if got := seen(time.Minute, api.PeerConnected); !got.Equal(changed) {
			t.Errorf("the peer is connected since %v, want %v", got, changed)
		}
	})
}
