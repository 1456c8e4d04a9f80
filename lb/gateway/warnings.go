package gateway

import (
	"slices"

	"causeway/lb/routing"
)

// Warnings returns the messages of the Events that still applied at the last
// Flush, sorted, for callers that have no Kubernetes to keep Events in.
func (t *Translator) Warnings() map[routing.ID][]string {
	all := map[routing.ID][]string{}
	for _, task := range t.tasks {
		for _, w := range task.warned {
			all[w.object] = append(all[w.object], w.message)
		}
	}
	for id, messages := range all {
		slices.Sort(messages)
		all[id] = slices.Compact(messages)
	}
	return all
}
