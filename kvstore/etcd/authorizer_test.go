package etcd

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/kvstore"
)

// OwnKeys lets the user node-NAME write keys that end in NAME, and take a key that
// ends in "free" while it does not exist.
type OwnKeys struct{}

func (OwnKeys) Owner(user string) (string, bool) { return strings.CutPrefix(user, "node-") }

func (r OwnKeys) Authorize(user string, writes []Write, stored View) error {
	name, _ := r.Owner(user)
	for _, w := range writes {
		if strings.HasSuffix(w.Key, "free") {
			if _, taken := stored.Get(w.Key); !taken {
				continue
			}
		}
		if !strings.HasSuffix(w.Key, name) {
			return errors.New("not its key")
		}
	}
	return nil
}

func addNodes(t *testing.T, p *process) *Access {
	a := p.access(t)
	must(t, a.PrepareRole(t.Context(), Role{Name: "node", Write: []string{kvstore.Prefix}}))
	must(t, a.AddUser(t.Context(), "node-a", "node"))
	must(t, a.AddUser(t.Context(), "node-b", "node"))
	return a
}

func TestConfinedUser(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p := startProcess(t)
	addNodes(t, p)
	a := p.rawAs(t, "node-a")
	b := p.rawAs(t, "node-b")
	const own, others = kvstore.Prefix + "a", kvstore.Prefix + "b"
	lease, err := b.Grant(ctx, 600)
	must(t, err)
	must(t, second(b.Put(ctx, others, "b", clientv3.WithLease(lease.ID))))
	must(t, second(a.Put(ctx, own, "a")))

	never := clientv3.Compare(clientv3.Value(own), "=", "never")
	nested := clientv3.OpTxn(nil, []clientv3.Op{
		clientv3.OpTxn([]clientv3.Cmp{never}, nil, []clientv3.Op{clientv3.OpDelete(others)}),
	}, nil)
	for what, err := range map[string]error{
		"put":                     second(a.Put(ctx, others, "a")),
		"delete":                  second(a.Delete(ctx, others)),
		"delete a range":          second(a.Delete(ctx, own, clientv3.WithRange(kvstore.Prefix+"c"))),
		"write in a transaction":  second(a.Txn(ctx).Then(clientv3.OpPut(own, "a"), clientv3.OpPut(others, "a")).Commit()),
		"write in a branch":       second(a.Txn(ctx).If(never).Else(clientv3.OpPut(others, "a")).Commit()),
		"write in a nested one":   second(a.Txn(ctx).Then(nested).Commit()),
		"keep the value":          second(a.Put(ctx, own, "", clientv3.WithIgnoreValue())),
		"keep the lease":          second(a.Put(ctx, own, "a", clientv3.WithIgnoreLease())),
		"read outside its role":   second(a.Txn(ctx).Then(clientv3.OpGet(kvstore.PrivatePrefix + "ca")).Commit()),
		"compact":                 second(a.Compact(ctx, 2)),
		"list leases":             second(a.Leases(ctx)),
		"list alarms":             second(a.AlarmList(ctx)),
		"add a member":            second(a.MemberAdd(ctx, []string{"https://127.0.0.1:1"})),
		"add a user":              second(a.UserAdd(ctx, "x", "x")),
		"a lease that never ends": second(a.Grant(ctx, 1<<30)),
	} {
		if !denied(err) {
			t.Errorf("%s: got %v", what, err)
		}
	}
	for what, err := range map[string]error{
		"revoke": second(a.Revoke(ctx, lease.ID)),
		"renew":  second(a.KeepAliveOnce(ctx, lease.ID)),
		"attach": second(a.Put(ctx, own, "a", clientv3.WithLease(lease.ID))),
	} {
		if !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			t.Errorf("%s another's lease: got %v", what, err)
		}
	}
	must(t, second(b.KeepAliveOnce(ctx, lease.ID)))
	if got, err := a.Get(ctx, others); err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "b" {
		t.Errorf("the other's key is now %v, %v", got, err)
	}
	must(t, second(b.Revoke(ctx, lease.ID)))
}

// TestConfinedUsersRace has unconditional writes compete for a key that the rules
// give only to the first.
func TestConfinedUsersRace(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p := startProcess(t)
	addNodes(t, p)
	stores := []kvstore.Store{p.dialAs(t, "node-a"), p.dialAs(t, "node-b")}
	for i := range 50 {
		key := kvstore.Prefix + strings.Repeat("x", i) + "free"
		var results [2]error
		var writers sync.WaitGroup
		for j, s := range stores {
			writers.Go(func() { results[j] = s.Put(ctx, key, nil) })
		}
		writers.Wait()
		if (results[0] == nil) == (results[1] == nil) || !errors.Is(errors.Join(results[:]...), kvstore.ErrDenied) {
			t.Fatalf("want one write and one denial, got %v", results)
		}
		if err := stores[0].Create(ctx, key, nil); !errors.Is(err, kvstore.ErrConflict) {
			t.Fatalf("a write whose own condition is false: got %v, want a conflict", err)
		}
	}
}

func TestRemovedUserIsCutOffOnAllMembers(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	members := startMembers(t, 3)
	access := addNodes(t, members[0])
	a := members[1].rawAs(t, "node-a")
	must(t, second(a.Get(ctx, kvstore.Prefix)))
	watch := a.Watch(ctx, kvstore.Prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	created := <-watch
	must(t, created.Err())
	must(t, access.Revoke(ctx, "node-a"))
	select {
	case resp, open := <-watch:
		if open && !denied(resp.Err()) {
			t.Errorf("the watch got %v", resp.Err())
		}
	case <-time.After(waitTimeout):
		t.Error("the watch of a removed user continues")
	}
}
