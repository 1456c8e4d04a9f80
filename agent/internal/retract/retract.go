// Package retract withdraws the pods' addresses and the backends that this node's previous agent published,
// and that no longer exist.
//
// An agent normally finds those in etcd. Without etcd, other nodes would keep using
// them, because the node responds to probes. The package therefore owns a file of
// those published entries. It must not depend on etcd or on the last known state.
package retract

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb"
)

const (
	// interval is the time between two writes of the file, and between two checks of
	// the previous agent's entries.
	interval = 250 * time.Millisecond
	// restartGrace lets an agent publish again before it trusts the file, which may
	// lack an entry's newest backends.
	restartGrace = 3 * time.Second
)

// Config holds the dependencies of Run.
type Config struct {
	Tables *table.Tables
	File   string
	// Rebooted means that the kernel has none of the previous agent's backends.
	Rebooted bool
	// Synced is closed once the agent has compared its entries with etcd's.
	Synced <-chan struct{}
	// Withdraw gossips the removal of an entry. It must supersede all versions of
	// earlier agents, and none of this one.
	Withdraw func(key string, value []byte)
	Log      *slog.Logger
}

type record struct {
	Config
	// entries is the file's content: values by etcd key.
	entries map[string]string
	// inherited has the keys that this agent has not published, and whether it has
	// withdrawn them. They stay in the file until etcd is back.
	inherited map[string]bool
	changed   bool
}

// Run keeps the file up to date and withdraws stale entries, until ctx is done.
func Run(ctx context.Context, cfg Config) error {
	r := load(cfg)
	started := time.Now()
	defer r.save()
	if cfg.Rebooted {
		r.withdrawAfterReboot(cfg.Tables.DB.ReadTxn())
	}
	var due time.Time
	follow := table.NewFollow(cfg.Tables, table.Each(cfg.Tables.Publications, r.onPublication))
	return follow.Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		switch {
		case !r.changed && len(r.inherited) == 0:
			return time.Time{}, nil
		case time.Now().Before(due):
			return due, nil
		case wait.IsClosed(cfg.Synced):
			for key := range r.inherited {
				r.forget(key)
			}
		case time.Since(started) > restartGrace:
			r.withdrawUnserved(r.serving(read))
		}
		r.save()
		due = time.Now().Add(interval)
		return due, nil
	})
}

func load(cfg Config) *record {
	r := &record{Config: cfg, entries: map[string]string{}, inherited: map[string]bool{}}
	var saved map[string]string
	_, _ = statefile.Load("backends.json", cfg.File, cfg.Log, statefile.JSON(&saved))
	maps.Copy(r.entries, saved)
	for key := range saved {
		r.inherited[key] = false
	}
	return r
}

func (r *record) save() {
	if !r.changed {
		return
	}
	r.changed = false
	data, _ := json.Marshal(r.entries) // cannot fail
	if err := statefile.Save(r.File, data); err != nil {
		r.Log.Warn("failed to save the published backends; will retry", "error", err)
	}
}

func (r *record) onPublication(_ statedb.ReadTxn, p table.Publication, gone bool) error {
	if gone || len(addressesIn(p.Key, []byte(p.Value))) == 0 {
		r.forget(p.Key)
	} else if r.entries[p.Key] != p.Value {
		delete(r.inherited, p.Key)
		r.entries[p.Key] = p.Value
		r.changed = true
	}
	return nil
}

func (r *record) forget(key string) {
	r.changed = r.changed || r.entries[key] != ""
	delete(r.entries, key)
	delete(r.inherited, key)
}

// withdrawAfterReboot withdraws all inherited entries, except for the addresses of pods
// that have outlived the kernel's state.
func (r *record) withdrawAfterReboot(read statedb.ReadTxn) {
	endpoints := r.Tables.Endpoints
	for key := range r.inherited {
		pod := addressIn(key, []byte(r.entries[key])).Endpoint
		if _, _, runs := endpoints.Get(read, endpoints.ByKey(pod)); !runs {
			r.withdraw(key)
		}
	}
}

// withdrawUnserved withdraws the inherited entries that have none of the serving addresses.
func (r *record) withdrawUnserved(serving map[netip.Addr]bool) {
	for key, withdrawn := range r.inherited {
		addresses := addressesIn(key, []byte(r.entries[key]))
		if !withdrawn && !slices.ContainsFunc(addresses, func(a netip.Addr) bool { return serving[a] }) {
			r.withdraw(key)
		}
	}
}

func (r *record) withdraw(key string) {
	r.Log.Info("withdrew an entry of this node's previous run", "key", key)
	r.Withdraw(key, []byte(r.entries[key]))
	r.inherited[key] = true
}

func (r *record) serving(read statedb.ReadTxn) map[netip.Addr]bool {
	serving := map[netip.Addr]bool{}
	for row := range r.Tables.Endpoints.All(read) {
		for _, a := range row.Object.Addresses() {
			serving[a] = row.Object.State != identity.EndpointNotReady
		}
	}
	return serving
}

// addressesIn returns the IPs of a slice's backends, or that of an address entry or claim.
func addressesIn(key string, value []byte) (addresses []netip.Addr) {
	if a := addressIn(key, value); a.Prefix.IsValid() {
		return []netip.Addr{a.Prefix.Addr()}
	}
	if strings.HasPrefix(key, kvstore.Prefix+"slices/") {
		slice, _ := lb.DecodeSlice(key, value) // nobody uses an invalid entry
		for _, b := range slice.Backends {
			addresses = append(addresses, b.Address)
		}
	}
	return addresses
}

// addressIn decodes an address entry or claim. It returns the zero value for other keys.
func addressIn(key string, value []byte) (a identity.Address) {
	switch kind, _, _ := strings.Cut(strings.TrimPrefix(key, kvstore.Prefix), "/"); kind {
	case "addresses":
		a, _ = identity.DecodeAddress(key, value)
	case "claims":
		a, _ = identity.DecodeClaim(key, value)
	}
	return a
}
