package boundary

import (
	"context"
	"errors"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/kvstore"
	"causeway/kvstore/durable"
	"causeway/lb"
)

// adoptDelay lets the command that has stored a Service record its boundary, so that the
// nodes do not all write it. It is also the interval of retries.
const adoptDelay = time.Second

// Adopt adds the boundaries that no command has recorded, such as those of restored
// Services, until ctx is done.
func (d *Decisions) Adopt(ctx context.Context) error {
	found := map[lb.Name]lb.ClusterSelector{}
	var due time.Time

	collect := func(_ statedb.ReadTxn, s lb.Service, gone bool) error {
		// A derived Service follows the exports, and its host writes it back.
		if _, derived := s.DerivedOf(); s.Cluster != d.cfg.Cluster || derived {
			return nil
		}

		delete(found, s.Name)
		if selector := lb.OnlyClusters(s.Annotations); selector != "" && !gone {
			found[s.Name] = selector
		}
		return nil
	}

	step := func(statedb.ReadTxn) (time.Time, error) {
		if !due.IsZero() && !time.Now().Before(due) {
			due = time.Time{}
			if d.adopt(ctx, found) == nil {
				clear(found)
			}
		}
		if due.IsZero() && len(found) > 0 {
			due = time.Now().Add(adoptDelay)
		}
		return due, nil
	}
	return table.NewFollow(d.cfg.Tables, table.Each(d.cfg.Tables.Services, collect)).Run(ctx, step)
}

// adopt gives each new entry the lowest version that counts, so that any command overrides it.
func (d *Decisions) adopt(ctx context.Context, found map[lb.Name]lb.ClusterSelector) error {
	known, _ := d.set.Current()
	added := durable.Copy{Entries: map[string]durable.Entry{}}
	for name, selector := range found {
		last, decided := known.Entries[name.String()]
		if decided && !last.Deleted {
			continue
		}

		// The tables may lag behind the command that has lifted it.
		if decided {
			stored, err := d.storedSelector(ctx, name)
			if err != nil {
				return err
			}
			if stored != selector {
				continue
			}
		}
		added.Entries[name.String()] = durable.Entry{Value: []byte(selector), Version: last.Version + 1}
	}

	if len(added.Entries) > 0 {
		d.set.Restore(added)
	} else if !d.set.BothCopiesLost() {
		return nil
	}
	return d.set.WriteBack(ctx)
}

func (d *Decisions) storedSelector(ctx context.Context, name lb.Name) (lb.ClusterSelector, error) {
	key := lb.ServiceKey(d.cfg.Cluster, name)
	entry, err := d.cfg.Store.Get(ctx, key)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return "", err
	}

	service, _ := lb.DecodeService(key, entry.Value) // A missing or unreadable one has no boundary.
	return lb.OnlyClusters(service.Annotations), nil
}
