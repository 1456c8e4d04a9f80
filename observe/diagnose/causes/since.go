package causes

import (
	"slices"
	"time"

	"causeway/observe/api"
)

// Trouble returns the agent's report that the Service is down or has failed over, or nil.
func (e Evidence) Trouble() *api.Event {
	if e.Service == nil || e.Status == nil {
		return nil
	}
	i := slices.IndexFunc(e.Status.Services, func(s api.Event) bool { return s.Service == e.Service.Name.String() })
	if i < 0 {
		return nil
	}
	return &e.Status.Services[i]
}

// startOf returns when a kind of fault began according to the agent, or the zero time.
func (d *diagnosis) startOf(id ID) (since time.Time) {
	if d.Status == nil {
		return since
	}
	if t := d.Trouble(); t != nil && !t.Late && slices.Contains([]ID{NoBackend, NodeDown, ClusterFailing}, id) {
		return t.At
	}

	// Problems of one kind may be about different things, so they must agree.
	for _, p := range d.Status.ProblemDetails {
		if p.ID != string(id) {
			continue
		}
		if p.Since.IsZero() || (!since.IsZero() && !p.Since.Equal(since)) {
			return time.Time{}
		}
		since = p.Since
	}
	return since
}
