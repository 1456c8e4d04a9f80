package balance

import (
	"slices"
	"strings"

	"causeway/lb/l7/state"
)

func changesClients(u state.Update) bool { return u.Client != nil || u.ClientGone != nil || u.Synced }

// indexHidden rebuilds Table.hidden. mu is held.
func (t *Table) indexHidden() {
	hidden := map[uint32][]string{}
	for _, pod := range t.clients {
		if c := pod.value.Load(); c.HiddenFrom != "" {
			hidden[c.Identity] = strings.Split(c.HiddenFrom, ",")
		}
	}
	if len(hidden) == 0 {
		t.hidden.Store(nil)
		return
	}
	t.hidden.Store(&hidden)
}

// outOfScopeFor reports whether a client identity is hidden from the endpoint's
// cluster.
func (e *Endpoint) outOfScopeFor(identity uint32) bool {
	hidden := e.port.table.hidden.Load()
	return hidden != nil && slices.Contains((*hidden)[identity], e.Target().Cluster)
}
