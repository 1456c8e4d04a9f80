package history

import (
	"slices"

	"causeway/observe/api"
)

// markRemoved sets Removed in the outages that no event will end, because their Service or
// peer was removed meanwhile. A reader would otherwise take them for current.
func (t *tracker) markRemoved(events []api.Event) []api.Event {
	seen := map[key]bool{}
	for i, e := range slices.Backward(events) {
		k := keyOf(e)
		if s := t.subjects[k]; !seen[k] && k.Peer+k.Service != "" && e.Trouble() {
			events[i].Removed = s == nil || !s.Recorded.Trouble()
		}
		seen[k] = true
	}
	return events
}
