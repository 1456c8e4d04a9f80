package vacate

import (
	"context"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

const oldPod, newPod = identity.Number(1<<16 | 300), identity.Number(1<<16 | 301)

var backend = tabletest.Backend("east", 1, "10.1.1.5")

func entry(id identity.Number) identity.Address {
	return identity.Address{Cluster: "east", ClusterID: 1, Prefix: netip.PrefixFrom(backend.Address, 32), Identity: id}
}

// node fakes everything around a Guard, for one IP that oldPod has at first.
type node struct {
	*testing.T
	tables *table.Tables
	guard  *Guard

	identity                                                          atomic.Uint32
	inherited, behind, stuck, fenced, derived, hasCIDR, inheritsEntry atomic.Bool
	// unblock lets flushes return.
	unblock func()
}

func start(t *testing.T) *node {
	flushable := make(chan struct{})
	n := &node{T: t, tables: tabletest.New(t), unblock: sync.OnceFunc(func() { close(flushable) })}
	n.identity.Store(uint32(oldPod))
	n.guard = New(Config{
		Tables: n.tables, Addresses: n, Inherited: n, Proxies: n, Fences: n, Log: slog.New(slog.DiscardHandler),
		Derived: func(identity.ClusterID) bool { return n.derived.Load() },
		Flush: func(ctx context.Context, _ bool) error {
			select {
			case <-flushable:
			case <-ctx.Done():
			}
			return ctx.Err()
		},
	})
	tabletest.Run(t, n.guard.Run)
	return n
}

func (n *node) Update(_ context.Context, a identity.Address) error {
	if a.Prefix.IsSingleIP() {
		n.identity.Store(uint32(a.Identity))
	} else {
		n.hasCIDR.Store(true)
	}
	return nil
}

func (n *node) Delete(ctx context.Context, _ identity.Address) error { return n.Update(ctx, entry(0)) }

func (n *node) Prune(ctx context.Context, desired iter.Seq[identity.Address], _ func(identity.ClusterID) bool) error {
	for range desired {
		return nil
	}
	return n.Delete(ctx, entry(oldPod))
}

func (n *node) Displaces(_ netip.Prefix, id identity.Number) bool {
	has := identity.Number(n.identity.Load())
	return has != 0 && has != id
}

func (n *node) Has(netip.Prefix) bool { return n.identity.Load() != 0 }

func (n *node) HasOnlyCIDR(netip.Addr) bool { return n.hasCIDR.Load() && n.identity.Load() == 0 }

func (n *node) Inherits(netip.Prefix) bool { return n.inheritsEntry.Load() }

func (n *node) InheritedIn(netip.Prefix) []netip.Addr { return nil }

func (n *node) InheritedAt(netip.Addr) bool { return n.inherited.Load() }

func (n *node) DropInherited(netip.Addr) error {
	n.inherited.Store(false)
	return nil
}

func (n *node) Behind() bool { return n.behind.Load() }

func (n *node) Flush(ctx context.Context) error {
	if n.stuck.Load() {
		<-ctx.Done()
	}
	return ctx.Err()
}

func (n *node) Add(netip.Addr) error {
	n.fenced.Store(true)
	return nil
}

func (n *node) AddInherited(desired iter.Seq[identity.Address], _ func(identity.ClusterID) bool) error {
	for range desired {
		return nil
	}
	return n.Add(backend.Address)
}

func (n *node) Clear() error {
	n.fenced.Store(false)
	return nil
}

func (n *node) removeBackend() {
	tabletest.Put(n.T, n.tables, n.tables.Backends, backend)
	txn := n.tables.DB.WriteTxn(n.tables.Backends)
	_ = table.RemoveBackend(txn, n.tables, backend)
	txn.Commit()
}

// admits reports whether a target that the kernel lacks may be programmed.
func (n *node) admits(target lb.Target) bool {
	first := AddressesFirst{n.guard, func(lb.Target) bool { return false }}
	return first.Update(n.Context(), target) == nil
}

func (n *node) expect(when string, want identity.Number) {
	n.Helper()
	time.Sleep(deriveTimeout / 3)
	if got := identity.Number(n.identity.Load()); got != want {
		n.Fatalf("%s: the entry has identity %d, want %d", when, got, want)
	}
}

// obstacles are the ways in which the old backend may remain. Each returns its end.
var obstacles = map[string]func(*node) func(){
	"a removal is under way": func(n *node) func() {
		n.removeBackend()
		return n.unblock
	},
	"the backend is inherited": func(n *node) func() {
		n.unblock()
		n.inherited.Store(true)
		return func() { n.derived.Store(true) }
	},
}

func TestAnEntryOutlastsItsBackends(t *testing.T) {
	for _, change := range []struct {
		name string
		do   func(*node) error
		want identity.Number
	}{
		{"replaced", func(n *node) error { return n.guard.Update(n.Context(), entry(newPod)) }, newPod},
		{"deleted", func(n *node) error { return n.guard.Delete(n.Context(), entry(oldPod)) }, 0},
		{"replaced in a batch", func(n *node) error {
			inherits := func(netip.Prefix) bool { return true }
			return n.guard.UpdateNew(slices.Values([]identity.Address{entry(newPod)}), inherits,
				func(all iter.Seq[identity.Address]) error {
					for a := range all {
						_ = n.Update(n.Context(), a)
					}
					return nil
				})
		}, newPod},
	} {
		for name, obstruct := range obstacles {
			bubble.Test(t, func(t *testing.T) {
				n := start(t)
				end := obstruct(n)
				if err := change.do(n); err != nil {
					t.Fatal(err)
				}
				n.expect(change.name+" while "+name, oldPod)

				end()
				n.expect(change.name+" after "+name, change.want)
				if n.inherited.Load() {
					t.Errorf("%s: the inherited backend remains", change.name)
				}
			})
		}
	}
}

func TestAProxyWithoutUpdatesIsFencedAndNotAwaited(t *testing.T) {
	for name, c := range map[string]struct {
		do   func(*node)
		want identity.Number
	}{
		"replaced": {func(n *node) { _ = n.guard.Update(n.Context(), entry(newPod)) }, newPod},
		"deleted":  {func(n *node) { _ = n.guard.Delete(n.Context(), entry(oldPod)) }, 0},
		"pruned":   {func(n *node) { _ = n.guard.Prune(n.Context(), nil, nil) }, 0},
		"settled":  {func(n *node) { n.guard.Vacate(n.Context(), backend.Address) }, oldPod},
		"admitted": {func(n *node) {
			_ = n.guard.Admit(n.Context(), identity.Endpoint{Address: backend.Address, Identity: newPod})
		}, oldPod},
	} {
		for _, connected := range []bool{false, true} {
			bubble.Test(t, func(t *testing.T) {
				n := start(t)
				n.behind.Store(!connected)
				n.stuck.Store(connected)
				n.unblock()
				n.removeBackend()

				c.do(n)
				n.expect(name, c.want)
				fenced := n.fenced.Load()

				n.behind.Store(false)
				n.stuck.Store(false)
				n.expect(name, c.want)
				if !fenced || n.fenced.Load() {
					t.Errorf("%s: fenced without updates: %t, and with them: %t", name, fenced, n.fenced.Load())
				}
			})
		}
	}
}

func TestNewLabelsCostNoBackend(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t)
		n.behind.Store(true)
		n.inherited.Store(true)
		for _, id := range []identity.Number{oldPod, newPod} {
			a := entry(id)
			a.Endpoint = "shop/cart"
			_ = n.guard.Update(t.Context(), a)
		}

		n.expect("without any flush", newPod)
		if n.fenced.Load() || !n.inherited.Load() {
			t.Errorf("fenced: %t, still a backend: %t", n.fenced.Load(), n.inherited.Load())
		}
	})
}

func TestAnInheritedBackendIsNotAwaitedForever(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t)
		n.unblock()
		n.inherited.Store(true)
		_ = n.guard.Update(t.Context(), entry(newPod))

		time.Sleep(deriveTimeout)
		n.expect("without the API server", newPod)
		if n.inherited.Load() {
			t.Error("the inherited backend remains")
		}
	})
}

func TestALearnedEntryOutlastsItsBackends(t *testing.T) {
	for name, obstruct := range obstacles {
		bubble.Test(t, func(t *testing.T) {
			n := start(t)
			vacate := func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				return n.guard.Vacate(ctx, backend.Address)
			}

			end := obstruct(n)
			_ = n.guard.Update(t.Context(), entry(newPod))
			early := vacate()

			end()
			n.expect("after "+name, newPod)
			if late := vacate(); early || !late {
				t.Errorf("vacant while %s: %t, and afterwards: %t", name, early, late)
			}
		})
	}
}

func TestAReturningPodCancelsTheDeletion(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t)
		n.removeBackend()
		_ = n.guard.Delete(t.Context(), entry(oldPod))
		synctest.Wait()
		_ = n.guard.Update(t.Context(), entry(oldPod))
		n.unblock()
		n.expect("in the end", oldPod)
	})
}

func TestAPruneWaitsForTheBackends(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t)
		_ = n.guard.Prune(t.Context(), nil, nil)
		n.expect("during the flush", oldPod)
		n.unblock()
		n.expect("after it", 0)
	})
}

func TestALocalPodWaitsForTheBackendsAtItsIP(t *testing.T) {
	for name, obstruct := range obstacles {
		bubble.Test(t, func(t *testing.T) {
			n := start(t)
			end := obstruct(n)
			var admitted atomic.Bool
			go func() {
				admitted.Store(n.guard.Admit(t.Context(), identity.Endpoint{Address: backend.Address, Identity: newPod}) == nil)
			}()

			// An inherited backend is dropped at once, because etcd may need the pod.
			time.Sleep(time.Minute)
			if admitted.Load() != (name == "the backend is inherited") || n.inherited.Load() {
				t.Errorf("while %s: admitted %t, inherited %t", name, admitted.Load(), n.inherited.Load())
			}

			end()
			time.Sleep(time.Minute)
			if !admitted.Load() {
				t.Errorf("the pod still waits after %s", name)
			}
		})
	}
}

func TestATargetWaitsForItsAddress(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		tabletest.Put(t, tables, tables.Addresses, entry(newPod))
		var programmed atomic.Bool
		go func() {
			target := lb.Target{Cluster: "east", Address: backend.Address}
			programmed.Store(AddressesFirst{Guard: New(Config{Tables: tables})}.Update(t.Context(), target) == nil)
		}()

		synctest.Wait()
		early := programmed.Load()
		for row := range tables.Addresses.All(tables.DB.ReadTxn()) {
			row.Answer(&table.Status{Kind: table.Done})
		}
		tables.Addresses.Answered()
		synctest.Wait()
		if early || !programmed.Load() {
			t.Errorf("programmed before its address: %t, and after it: %t", early, programmed.Load())
		}
	})
}

func TestTheFirstTargetsWaitForTheEntries(t *testing.T) {
	const never = time.Hour
	for _, c := range []struct{ others, own, want time.Duration }{
		{time.Second, 0, time.Second},
		{0, time.Second, time.Second},
		{never, 0, entriesTimeout},
	} {
		bubble.Test(t, func(t *testing.T) {
			began := time.Now()
			AwaitEntries(t.Context(), func() bool { return time.Since(began) >= c.others },
				func(_ context.Context, done func()) { time.AfterFunc(c.own, done) })
			if waited := time.Since(began); waited != c.want {
				t.Errorf("with entries after %v and %v, waited %v, want %v", c.others, c.own, waited, c.want)
			}
		})
	}
}

func TestOnlyANewTargetWaitsForAHeldEntry(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t)
		n.removeBackend()
		_ = n.guard.Update(t.Context(), entry(newPod))
		passes := func(programmed bool) bool {
			first := AddressesFirst{n.guard, func(lb.Target) bool { return programmed }}
			return first.Update(t.Context(), lb.Target{Cluster: "east", Address: backend.Address}) == nil
		}

		// A pod whose labels change keeps its targets, which must still follow their quarantine.
		if passes(false) || !passes(true) {
			t.Errorf("while the entry waits, a new target passes: %t, and an existing one: %t", passes(false), passes(true))
		}

		n.unblock()
		n.expect("after the flush", newPod)
		if !passes(false) {
			t.Error("a new target still fails")
		}
	})
}

func targetOf(b lb.Backend) lb.Target {
	return lb.Target{Port: lb.PortKey{Service: b.Service}, Cluster: b.Cluster, Node: b.Node, Address: b.Address, Local: true}
}

func TestAPodWithoutAnEntryIsNotReachedThroughItsCIDR(t *testing.T) {
	for name, c := range map[string]struct {
		pod              string
		chained, reached bool
	}{
		"a pod":                    {pod: "shop/cart"},
		"a pod of a chained node":  {pod: "shop/cart", chained: true, reached: true},
		"a backend that is no pod": {reached: true},
	} {
		bubble.Test(t, func(t *testing.T) {
			listed := backend
			listed.Endpoint = c.pod
			n := start(t)
			n.guard.cfg.Chained = c.chained
			n.unblock()
			n.identity.Store(0)
			tabletest.Put(t, n.tables, n.tables.Backends, listed)
			tabletest.Put(t, n.tables, n.tables.Targets, targetOf(listed))

			cidr := identity.Address{Cluster: "east", ClusterID: 1, Node: listed.Node, Prefix: netip.MustParsePrefix("10.1.1.0/24")}
			_ = n.guard.Update(t.Context(), cidr)
			time.Sleep(2 * deriveTimeout)
			if n.hasCIDR.Load() != c.reached {
				t.Errorf("beside %s, the CIDR is written: %t", name, !c.reached)
			}

			n.hasCIDR.Store(true)
			if n.admits(targetOf(listed)) != c.reached {
				t.Errorf("beside the CIDR, %s is written: %t", name, !c.reached)
			}
		})
	}
}

func TestAShareIsNotProgrammedAfterItsBackendLeft(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t)
		port := lb.PortKey{Service: lb.Name{Namespace: "edge", Name: "gateway"}}
		stays := tabletest.Backend("east", 1, "10.1.1.6")
		shares := lb.WeightedTargets(port, []lb.Share{{Weight: 1, Targets: []lb.Target{targetOf(backend), targetOf(stays)}}})
		tabletest.Put(t, n.tables, n.tables.Backends, stays)
		n.removeBackend()

		if n.admits(shares[0]) || !n.admits(shares[1]) {
			t.Errorf("programmed: the share that left: %t, and the other: %t", n.admits(shares[0]), n.admits(shares[1]))
		}
	})
}

func TestAPodIsNotProgrammedBesideAnUnconfirmedEntry(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		listed := backend
		listed.Endpoint = "shop/cart"
		n := start(t)
		tabletest.Put(t, n.tables, n.tables.Backends, listed)

		for _, inherited := range []bool{true, false} {
			n.inheritsEntry.Store(inherited)
			if n.admits(targetOf(listed)) == inherited {
				t.Errorf("with an inherited entry: %t, the target is programmed: %t", inherited, inherited)
			}
		}
	})
}
