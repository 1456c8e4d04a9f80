package publish

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb/routing"
)

func route(name, rule string) routing.Change {
	id := routing.ID{Kind: routing.KindHTTPRoute, Namespace: "shop", Name: name}
	return routing.Change{Route: &routing.Route{ID: id, Rules: []routing.Rule{{Name: rule}}}}
}

// candidate publishes its rows in each of its terms.
type candidate struct {
	stop func()
	mu   sync.Mutex
	rows []routing.Change
	term *Term // nil on standby
}

func start(t *testing.T, store kvstore.Store, rows ...routing.Change) *candidate {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	c := &candidate{rows: rows, stop: func() { cancel(); <-done }}
	t.Cleanup(func() { c.stop(); store.Close() })
	go func() {
		defer close(done)
		_ = Lead(ctx, store, Config{}, func(ctx context.Context, term *Term) error {
			c.mu.Lock()
			c.term = term
			term.Write(c.rows)
			c.mu.Unlock()
			<-ctx.Done()
			c.mu.Lock()
			defer c.mu.Unlock()
			c.term = nil
			return nil
		})
	}()
	synctest.Wait()
	return c
}

func (c *candidate) write(changes ...routing.Change) *Term {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rows = append(c.rows, changes...)
	c.term.Write(changes)
	return c.term
}

// expect compares the stored routes, as NAME=RULE, and requires the marker.
func expect(t *testing.T, store kvstore.Store, want ...string) {
	t.Helper()
	synctest.Wait()
	entries, err := store.List(t.Context(), routing.RowsPrefix)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, entry := range entries {
		if change, err := routing.Decode(entry.Key, entry.Value); err == nil {
			got = append(got, change.Route.ID.Name+"="+change.Route.Rules[0].Name)
		} else {
			got = append(got, entry.Key)
		}
	}
	want = append(want, routing.SyncedKey)
	if !slices.Equal(got, want) {
		t.Fatalf("etcd has %q, want %q", got, want)
	}
}

func TestSuccessorWritesOnlyDifferences(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fake.NewMemory()
		defer store.Close()
		first := start(t, store.Client(), route("a", "1"), route("b", "1"), route("c", "1"))
		start(t, store.Client(), route("a", "1"), route("b", "2"))
		expect(t, store, "a=1", "b=1", "c=1")
		key := route("a", "").Key().String()
		before, _ := store.Get(t.Context(), key)
		_ = store.Put(t.Context(), routing.RowsPrefix+"junk", []byte("x"))

		first.stop() // No fake time passes, so the lease has not expired.
		expect(t, store, "a=1", "b=2")
		if after, _ := store.Get(t.Context(), key); after.Revision != before.Revision {
			t.Error("an unchanged row was rewritten")
		}
	})
}

func TestRecovery(t *testing.T) {
	for name, fault := range map[string]func(*fake.Memory, *candidate){
		"data loss":     func(s *fake.Memory, c *candidate) { c.write(route("b", "1")); synctest.Wait(); s.Wipe() },
		"lease expired": func(s *fake.Memory, c *candidate) { c.write(route("b", "1")); s.ExpireLeases() },
		"outage": func(s *fake.Memory, c *candidate) {
			s.Disconnect()
			if err := c.write(route("b", "1")).Wait(context.Background()); !errors.Is(err, ErrEnded) {
				panic(fmt.Sprint("Wait during an outage returned ", err))
			}
			time.Sleep(time.Minute)
			s.ExpireLeases()
			s.Reconnect()
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := fake.NewMemory()
				fault(store, start(t, store, route("a", "1")))
				time.Sleep(lastRetry)
				expect(t, store, "a=1", "b=1")
			})
		})
	}
}

func TestDeposedLeaderCannotWrite(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fake.NewMemory()
		defer store.Close()
		first := start(t, store.Client(), route("a", "old"))
		paused := first.write()
		first.stop()
		start(t, store.Client(), route("a", "new"))
		if err := paused.commit(t.Context(), paused.encode([]routing.Change{route("a", "late")})); !errors.Is(err, errDeposed) {
			t.Errorf("a late write returned %v", err)
		}
		expect(t, store, "a=new")
	})
}

// limited rejects what etcd would, and records the keys in order.
type limited struct {
	kvstore.Store
	keys []string
}

func (l *limited) Txn(ctx context.Context, conds []kvstore.Condition, ops []kvstore.Op) error {
	size := 0
	for _, op := range ops {
		size += len(op.Key) + len(op.Value)
	}
	if size > 1500<<10 {
		return errors.New("request is too large")
	}
	for _, op := range ops {
		l.keys = append(l.keys, op.Key)
	}
	return l.Store.Txn(ctx, conds, ops)
}

func TestLargeWritesKeepTheirOrder(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var rows []routing.Change
		var want []string
		for i := 300; i > 0; i-- {
			rows = append(rows, route(fmt.Sprint(i), strings.Repeat("x", 900<<10*(i/298))))
			want = append(want, rows[len(rows)-1].Key().String())
		}
		store := &limited{Store: fake.NewMemory()}
		if err := start(t, store, rows...).write().Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(store.keys, append(want, routing.SyncedKey)) {
			t.Errorf("wrote %d keys, not the %d rows in order and then the marker", len(store.keys), len(want))
		}
	})
}

func TestChanges(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fake.NewMemory()
		c := start(t, store, route("a", "1"), route("b", "1"), route("c", "1"))
		c.write(route("a", "2"), routing.Change{Gone: new(route("b", "").Key())}, route("a", "3"))
		expect(t, store, "a=3", "c=1")
		c.write(route("c", strings.Repeat("x", routing.MaxRow)), route("d", "1"))
		expect(t, store, "a=3", "d=1")
	})
}
