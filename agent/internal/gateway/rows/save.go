package rows

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/statefile"
	"causeway/clustermesh/table"
	"causeway/internal/routing"
	"causeway/lb"
)

// saveInterval is the minimum interval between two writes of the file.
const saveInterval = time.Second

// mustSave reports whether a row shapes the load balancer's frontends: routes in
// the mesh, and everything about UDP. Without these, an agent that restarts
// while etcd is down would undo them. The gateway proxy retains the other rows.
func mustSave(c routing.Change) bool {
	return (c.Gateway != nil && c.Gateway.Serves(lb.UDP)) || (c.Listeners != nil && c.Listeners.Serves(routing.UDP)) ||
		(c.Route != nil && (c.Route.InMesh() || len(c.Route.Guards) > 0 || c.Route.Protocol() == lb.UDP))
}

// Restore puts the rows that the previous agent saved into the tables. They are
// deleted once etcd is known not to have them. Call it before Run.
func (r *Rows) Restore() error {
	var rows []routing.Change
	data, err := os.ReadFile(r.cfg.File)
	if err == nil {
		err = json.Unmarshal(data, &rows)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		r.cfg.Log.Warn("the saved gateway rows are damaged, so Services wait for their access controls from etcd",
			"file", r.cfg.File, "error", err)
		if statefile.ReadOnly(filepath.Dir(r.cfg.File)) {
			return nil // Await distrusts such a disk anyway.
		}
		return r.MarkUnknown()
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.cfg.Tables
	txn := t.DB.WriteTxn(t.Gateways, t.GatewayListeners, t.GatewayRoutes, t.Announcements)
	defer txn.Abort()
	for _, row := range rows {
		if !mustSave(row) {
			continue
		}
		if err := r.put(txn, row); err != nil {
			return err
		}
		r.missing[row.Key()] = struct{}{}
	}
	txn.Commit()
	return nil
}

// Keep saves the rows that Restore needs, until ctx is done. It does not delay
// their use.
func (r *Rows) Keep(ctx context.Context) error {
	t, saved := r.cfg.Tables, map[routing.Key]routing.Change{}
	_, err := os.Stat(r.cfg.File)
	dirty, failing := err == nil, false
	var next time.Time
	note := func(row routing.Change, gone bool) error {
		if _, was := saved[row.Key()]; !gone && mustSave(row) {
			saved[row.Key()], dirty = row, true
			if row.Route != nil && len(row.Route.GuardedServices()) > 0 {
				next = time.Time{} // After a reboot without it, its ports would be open.
			}
		} else if was {
			delete(saved, row.Key())
			dirty = true
		}
		return nil
	}
	save := func() {
		if !dirty {
			return
		}
		err := r.save(saved)
		if err != nil && !failing {
			r.cfg.Log.Warn("the gateway rows are not saved, so a restart would wait for etcd; will retry",
				"file", r.cfg.File, "error", err)
		}
		dirty, failing = err != nil, err != nil
	}
	defer save()
	return table.NewFollow(t,
		table.Each(t.Gateways, func(_ statedb.ReadTxn, g *routing.Gateway, gone bool) error {
			return note(routing.Change{Gateway: g}, gone)
		}),
		table.Each(t.GatewayListeners, func(_ statedb.ReadTxn, l *routing.Listeners, gone bool) error {
			return note(routing.Change{Listeners: l}, gone)
		}),
		table.Each(t.GatewayRoutes, func(_ statedb.ReadTxn, route *routing.Route, gone bool) error {
			return note(routing.Change{Route: route}, gone)
		}),
	).Run(ctx, func(statedb.ReadTxn) (time.Time, error) {
		if dirty && time.Now().Before(next) {
			return next, nil
		}
		if dirty {
			next = time.Now().Add(saveInterval)
		}
		save()
		if dirty {
			return next, nil
		}
		return time.Time{}, nil
	})
}

func (r *Rows) save(saved map[routing.Key]routing.Change) error {
	rows := make([]routing.Change, 0, len(saved))
	for _, row := range saved {
		rows = append(rows, row)
	}
	data, err := json.Marshal(rows)
	if err != nil {
		return err
	}
	if err := statefile.Write(r.cfg.File, data); err != nil {
		// The old file may lack access controls. An empty file fits on a full disk.
		return errors.Join(err, r.MarkUnknown())
	}
	if r.Usable() {
		return statefile.Remove(r.unknownFile())
	}
	return nil
}
