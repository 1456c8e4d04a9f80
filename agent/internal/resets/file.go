package resets

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/identity"
)

const (
	// fileRefreshInterval is how often the file's modification time is updated. After
	// fileMaxAge the file is ignored, because its nodes may have recovered since.
	fileRefreshInterval = 10 * time.Second
	fileMaxAge          = 2 * time.Minute
)

// outageFile keeps the outages across a restart, and exists only while there are any. A
// new agent would otherwise start the timeouts again, and it cannot even learn the
// nodes of a cluster whose etcd is dead.
type outageFile struct {
	path      string
	dirty     bool
	refreshed time.Time
	// failed makes the next refresh write the file again.
	failed bool
}

func (f *outageFile) save(outages map[identity.NodeName]*outage, now time.Time) (err error) {
	if !f.dirty && (len(outages) == 0 || now.Sub(f.refreshed) < fileRefreshInterval) {
		return nil
	}
	dirty := f.dirty || f.failed
	f.dirty = false
	f.refreshed = now
	defer func() { f.failed = err != nil }()
	if len(outages) == 0 {
		if err := os.Remove(f.path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if dirty {
		data, err := json.Marshal(slices.Collect(maps.Values(outages)))
		if err != nil {
			return err
		}
		if err := statefile.Write(f.path, data); err != nil {
			return err
		}
	}
	return os.Chtimes(f.path, now, now)
}

func (f *outageFile) load(now time.Time, log *slog.Logger) (outages []outage) {
	info, err := os.Stat(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	f.dirty = true
	if err != nil || now.Sub(info.ModTime()).Abs() > fileMaxAge {
		return nil
	}

	_, _ = statefile.Load("outages.json", f.path, log, statefile.JSON(&outages))
	return outages
}

// restore continues the previous agent's outages, unless gossip disproves them
// within settleTime.
func (r *Resets) restore(now time.Time) {
	for _, o := range r.file.load(now, r.cfg.Log) {
		o.Since = now.Add(-max(now.Sub(o.Since), 0)) // back to the monotonic clock
		o.noticed = now
		o.restored = true
		r.outages[o.Node] = &o
		r.changed[o.Node] = struct{}{}
		r.holdUntil = now.Add(settleTime)
	}
}
