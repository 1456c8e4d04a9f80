package rows

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/internal/l4"
	"causeway/lb/routing"
)

// saveInterval is the minimum interval between two writes of the file.
const saveInterval = time.Second

// mustSave reports whether a row shapes the load balancer's frontends: routes in
// the mesh, and everything about UDP. Without these, an agent that restarts
// while etcd is down would undo them. The gateway proxy retains the other rows.
func mustSave(c routing.Change) bool {
	return (c.Gateway != nil && c.Gateway.Serves(l4.UDP)) || (c.Listeners != nil && c.Listeners.Serves(routing.UDP)) ||
		(c.Route != nil && (c.Route.InMesh() || len(c.Route.Guards) > 0 || c.Route.Protocol() == l4.UDP))
}

// savedRow is an element of Config.File. One has only a version.
type savedRow struct {
	routing.Change
	Version int64 `json:"version,omitempty"`
}

// Restore puts the rows that the previous agent saved into the tables. They are
// deleted once etcd is known not to have them. Call it before Run.
func (r *Rows) Restore() error {
	if r.cfg.File == "" {
		return nil
	}

	var rows []savedRow
	r.loaded, _ = statefile.Load("gateway-rows.json", r.cfg.File, r.cfg.Log, statefile.JSON(&rows))
	_, err := os.Stat(r.unknownFile())
	r.distrust = (!r.loaded || err == nil) && statefile.WasUsed(r.cfg.File)

	if !r.loaded {
		return nil
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.cfg.Tables
	txn := t.DB.WriteTxn(t.Gateways, t.GatewayListeners, t.GatewayRoutes, t.Announcements)
	defer txn.Abort()
	for _, row := range rows {
		r.version = max(r.version, row.Version)
		if !mustSave(row.Change) {
			continue
		}
		if err := r.put(txn, row.Change); err != nil {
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
	t := r.cfg.Tables
	saved := map[routing.Key]routing.Change{}
	dirty := false
	failing := false
	var next time.Time
	note := func(row routing.Change, gone bool) error {
		if _, was := saved[row.Key()]; !gone && mustSave(row) {
			saved[row.Key()] = row
			dirty = true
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
		dirty = err != nil
		failing = err != nil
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
		table.When(func() <-chan struct{} { return r.advanced }, func(statedb.ReadTxn) error {
			dirty = true
			return nil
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

// save does nothing while the tables may have less than the file.
func (r *Rows) save(saved map[routing.Key]routing.Change) error {
	if !r.trustworthy() {
		return nil
	}

	r.mu.Lock()
	rows := []savedRow{{Version: r.version}}
	r.mu.Unlock()
	guards := false
	for _, row := range saved {
		rows = append(rows, savedRow{Change: row})
		guards = guards || (row.Route != nil && len(row.Route.GuardedServices()) > 0)
	}
	data, err := json.Marshal(rows)
	if err != nil {
		return err
	}

	_ = statefile.MarkUsed(r.cfg.File, guards) // It is retried and reported.
	if err := statefile.Write(r.cfg.File, data); err != nil {
		// The old file may lack access controls.
		return errors.Join(err, r.markUnknown())
	}
	return statefile.Remove(r.unknownFile())
}
