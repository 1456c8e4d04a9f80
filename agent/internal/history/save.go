package history

import (
	"context"
	"encoding/json"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/observe/api"
)

// saveInterval is the shortest time between two writes. A power failure loses that much.
const saveInterval = 10 * time.Second

// saved is the contents of the file. With the subjects, the next agent knows which clusters
// served each Service, and when an outage began.
type saved struct {
	Events   []api.Event    `json:"events"`
	Subjects []savedSubject `json:"subjects"`
}

type savedSubject struct {
	Key key `json:"key"`
	subject
}

func (r *Recorder) load() {
	var file saved
	_, _ = statefile.Load("history.json", r.cfg.File, r.cfg.Log, statefile.JSON(&file)) // Damage is ignored.

	for _, e := range file.Events {
		r.journal.add(e)
	}
	r.journal.complete = r.cfg.Now()

	for _, s := range file.Subjects {
		s.inherited = true
		r.tracker.subjects[s.Key] = &s.subject
		if f := restoredFinding(s.Current); f != nil {
			r.findings[lb.ParseName(s.Key.Service)] = f
		}
	}
}

// keepSaved writes the file after changes, and once more when ctx is done.
func (r *Recorder) keepSaved(ctx context.Context) {
	for {
		select {
		case <-r.unsaved:
			r.save()
			wait.Sleep(ctx, saveInterval)
		case <-ctx.Done():
			if len(r.unsaved) > 0 {
				r.save()
			}
			return
		}
	}
}

func (r *Recorder) save() {
	r.mu.Lock()
	file := saved{Events: r.journal.since(time.Time{})}
	for k, s := range r.tracker.subjects {
		file.Subjects = append(file.Subjects, savedSubject{k, *s})
	}
	r.mu.Unlock()

	data, err := json.Marshal(file)
	if err == nil {
		err = statefile.Save(r.cfg.File, data)
	}
	if err != nil {
		r.cfg.Log.Debug("failed to save the history", "file", r.cfg.File, "error", err) // Status reports a full disk.
	}
}
