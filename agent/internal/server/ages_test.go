package server

import (
	"testing"
	"time"

	"causeway/observe/api"
)

func TestProblemsAreDatedOnlyIfTheirStartWasSeen(t *testing.T) {
	var a ages
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	since := func(after time.Duration, ids ...string) time.Time {
		var problems []api.Problem
		for _, id := range ids {
			problems = append(problems, api.Problem{ID: id})
		}
		a.date(problems, start.Add(after))
		return problems[len(problems)-1].Since
	}

	if got := since(0, "old"); !got.IsZero() {
		t.Errorf("a problem of the first report began at %v", got)
	}
	if got := since(20*time.Second, "old", "new"); !got.IsZero() {
		t.Errorf("a problem that began within the last 20 s is dated %v", got)
	}
	if got := since(90*time.Second, "old", "new"); !got.Equal(start.Add(20 * time.Second)) {
		t.Errorf("the new problem began at %v", got)
	}
	if got := since(time.Hour, "new"); !got.IsZero() {
		t.Errorf("after an hour without a report, the problem began at %v", got)
	}
}
