package clusterdrain

import (
	"context"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore/durable"
	"causeway/kvstore/standing"
)

// The drain is a durable set with one entry, whose version is its Since. Peers read
// that entry, so it has no stamp.

// lostDrainDelay is how long a lost drain waits before it is written back, so that a node that
// knows of its undoing comes first. Followers keep a lost entry for at least 30 s.
const lostDrainDelay = 10 * time.Second

// Restore puts the drain that the previous agent saw into the table, so that it
// applies before etcd responds. Call it first, and before the followers start.
func (d *Drainer) Restore() error {
	if d.Now == nil {
		d.Now = time.Now
	}
	d.decisions = durable.New(durable.Config{
		Prefix: d.key(), Valid: func(key string) bool { return key == "" }, VersionOf: d.versionOf,
		Store: d.Store, Changed: d.save, WriteBackDelay: d.writeBackDelay, Log: d.Log,
	})

	var drain identity.Drain
	intact, err := statefile.Load("cluster-drain.json", d.File, d.Log, func(value []byte) (err error) {
		drain, err = identity.DecodeDrain(d.key(), value)
		return err
	})
	if !intact {
		return err
	}
	d.adopt(drain)

	txn := d.Tables.DB.WriteTxn(d.Tables.Drains)
	defer txn.Commit()
	_, err = table.Put(txn, d.Tables.Drains, drain, table.Equal)
	return err
}

func (d *Drainer) adopt(drain identity.Drain) {
	entry := durable.Entry{Value: identity.EncodeDrain(drain), Version: drain.Since.UnixMicro()}
	d.decisions.Restore(durable.Copy{Entries: map[string]durable.Entry{"": entry}})
}

// Run keeps the newest decision in etcd and on the disk until ctx is done. It sends no
// requests in a cluster that has never been drained.
func (d *Drainer) Run(ctx context.Context) error {
	for {
		drain, changed := d.current()
		if !drain.Since.IsZero() {
			d.adopt(drain)
			d.decisions.Run(ctx)
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// decode returns the zero Drain if there is no valid entry.
func (d *Drainer) decode(c durable.Copy) identity.Drain {
	drain, _ := identity.DecodeDrain(d.key(), c.Entries[""].Value)
	return drain
}

func (d *Drainer) versionOf(value []byte) int64 {
	drain, err := identity.DecodeDrain(d.key(), value)
	if err != nil {
		return 0
	}
	return drain.Since.UnixMicro()
}

func (d *Drainer) writeBackDelay(c durable.Copy) time.Duration {
	if d.decode(c).Drained {
		return lostDrainDelay
	}
	return 0
}

func (d *Drainer) save(c durable.Copy, state standing.State) {
	if entry, decided := c.Entries[""]; decided && state.IsListed() {
		_ = statefile.Save(d.File, entry.Value) // It is retried and reported.
	}
}
