package caholder

import (
	"context"
	"net/http"
	"time"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/observe/api"
)

// SetPathFunc is [peering.Service.SetPath].
type SetPathFunc = func(ctx context.Context, name string, o peering.PathOptions, report func(peering.Event)) error

func (s Routes) setPath(w http.ResponseWriter, r *http.Request) {
	var req api.SetPathRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	options := peering.PathOptions{
		Path: records.PathChoice(req.Path), AllowNodeAddressChange: req.AllowNodeAddressChange,
	}
	switch err := options.Path.Check(); {
	case err != nil:
		api.Answer(w, nil, api.Invalid("%w", err))
		return
	case req.Path == "":
		api.Answer(w, nil, api.Invalid("the request has no path"))
		return
	case s.SetPath == nil:
		api.Answer(w, nil, api.Missing("this server cannot change paths"))
		return
	}
	out := api.NewEvents(w)
	began := time.Now()
	err := s.SetPath(r.Context(), r.PathValue("name"), options, func(ev peering.Event) { out.Send(apiEvent(ev)) })
	if err != nil {
		out.Send(api.ConnectEvent{
			Stage: string(peering.StageUndo), Error: err.Error(), At: api.Milliseconds(time.Since(began)),
		})
	}
}

// apiEvent converts an event for the local API.
func apiEvent(ev peering.Event) api.ConnectEvent {
	event := api.ConnectEvent{
		Stage: string(ev.Stage), Peer: ev.Peer, Text: ev.Text, Notice: ev.Notice, Path: string(ev.Path),
		At: api.Milliseconds(ev.At), Repaired: ev.Repaired,
	}
	if ev.Check != nil {
		event.Check = APICheck(*ev.Check)
	}
	return event
}
