package redact

import (
	"slices"

	"causeway/observe/api"
)

// meshEvents are the kinds that concern a cluster or a node if they name no Service.
// A later release's kind may concern a namespace in another way.
var meshEvents = []api.EventKind{
	api.EventPeerLost, api.EventPeerReturned, api.EventNodeLost, api.EventNodeReturned, api.EventDrained,
	api.EventUndrained, api.EventUpgrading, api.EventUpgraded, api.EventFlapping, api.EventEtcdLost,
	api.EventEtcdReturned,
}

// History keeps the events of clusters, nodes and the user's Services and certificates.
func (v View) History(from *api.History) *api.History {
	h := listed(from)
	if h != nil {
		h.Events = v.events(h.Events)
	}
	return h
}

// events filters a copy that listed has returned.
func (v View) events(all []api.Event) []api.Event {
	all = keep(all, func(e api.Event) bool {
		if e.Certificate != "" {
			return v.isNamedIn(e.Certificate)
		}
		return v.owns(e.Service) || (e.Service == "" && slices.Contains(meshEvents, e.Kind))
	})
	for i := range all {
		e := &all[i]
		if e.Service == "" {
			e.Reason = "" // Like a problem's message, it can name anything.
		}
		e.Message = e.Describe()
	}
	return all
}
