package reconcile

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
)

type noRoom struct{}

func (noRoom) Error() string { return "it is full" }
func (noRoom) Full() string  { return "addresses" }

// smallTarget has room for 100 entries.
type smallTarget struct {
	*fakeTarget
	updates int
}

func (s *smallTarget) Update(ctx context.Context, a identity.Address) error {
	s.mu.Lock()
	s.updates++
	full := len(s.held) == 100
	s.mu.Unlock()
	if full {
		return fmt.Errorf("writing: %w", noRoom{})
	}
	return s.fakeTarget.Update(ctx, a)
}

func TestOverflowIsCheapAndRecovers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		target := &smallTarget{fakeTarget: newFakeTarget()}
		r := New("test", tables, tables.Addresses, target, func(identity.ClusterID) bool { return true },
			slog.New(slog.DiscardHandler))
		var all []identity.Address
		for i := range 1000 {
			all = append(all, testAddress(fmt.Sprintf("10.1.%d.%d/32", i/100, i%100), 1))
		}
		tabletest.Put(t, tables, tables.Addresses, all...)
		tabletest.Run(t, r.Run)
		remove := func(addresses []identity.Address) {
			for _, a := range addresses {
				tabletest.Remove(t, tables, tables.Addresses, tables.Addresses.Key(a))
			}
		}
		expect := func(waiting int) {
			t.Helper()
			time.Sleep(10 * time.Second) // fake time
			unapplied := 0
			for range tables.Addresses.Unapplied(tables.DB.ReadTxn()) {
				unapplied++
			}
			if got := r.Overflow()["addresses"]; got != waiting || unapplied != waiting {
				t.Errorf("%d rows wait for room and %d are not applied, want %d", got, unapplied, waiting)
			}
		}
		expect(900)
		target.mu.Lock()
		if retries := target.updates - len(all); retries > 500 {
			t.Errorf("%d retries in 10 s", retries)
		}
		target.mu.Unlock()
		remove(all[200:]) // They never fit.
		expect(100)
		remove(all[:100])
		expect(0)
	})
}
