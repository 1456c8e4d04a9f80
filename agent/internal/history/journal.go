package history

import (
	"slices"
	"time"

	"causeway/observe/api"
)

// A journal has separate limits, so that the Services that a lost cluster takes with it do
// not push out the event that explains them. Certificates count as Services.
const (
	maxServiceEvents = 1500
	maxOtherEvents   = 500

	// MaxEvents is the most that a node keeps, and that a cluster reports.
	MaxEvents = maxServiceEvents + maxOtherEvents
)

// journal holds the newest events.
type journal struct {
	services, others []api.Event
	// complete is the time since which the agent has run, and has dropped no event.
	complete time.Time
}

func (j *journal) add(e api.Event) {
	list := &j.others
	limit := maxOtherEvents
	if e.Service != "" || e.Certificate != "" {
		list = &j.services
		limit = maxServiceEvents
	}

	*list = append(*list, e)
	if len(*list) <= limit {
		return
	}
	if dropped := (*list)[0].At; dropped.After(j.complete) {
		j.complete = dropped
	}
	*list = (*list)[1:]
}

// since returns a copy of the events from a time on, oldest first.
func (j *journal) since(t time.Time) []api.Event {
	all := slices.DeleteFunc(slices.Concat(j.others, j.services), func(e api.Event) bool { return e.At.Before(t) })
	Sort(all)
	return all
}

// Sort orders events by time. It keeps the order of simultaneous ones.
func Sort(events []api.Event) {
	slices.SortStableFunc(events, func(a, b api.Event) int { return a.At.Compare(b.At) })
}
