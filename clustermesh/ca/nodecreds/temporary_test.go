//go:build linux

package nodecreds

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"causeway/identity"
	"causeway/observe/api"
)

func TestGroupToken(t *testing.T) {
	var dead atomic.Value
	ctx := t.Context()
	c := newCluster(t, nil)
	c.Running = func(_ context.Context, n identity.Node) bool { return n.Name != dead.Load() }
	c.startHolder()

	created, err := c.CreateToken(ctx, api.JoinTokenRequest{Node: "workers", Reusable: true, RemoveAfterSeconds: 60})
	must(t, err)
	member := func(number int) *node { return c.node(number).giveToken(created.Token) }

	c.node(1).join()
	for _, n := range []*node{member(2), member(3)} {
		must(t, n.Renew(ctx))
		must(t, n.publish(n.dial()))
	}
	wantError(t, "a live member's name", member(2).Renew(ctx), "already has a member named node2")

	stayDown := func(name string) {
		dead.Store(name)
		for range 2 {
			must(t, c.expireOnce(ctx))
			c.ahead.Add(int64(2 * time.Minute))
		}
	}
	stayDown("node1")
	wantError(t, "a permanent member's name", member(1).Renew(ctx), "already has a member named node1")

	stayDown("node2")
	if left := c.keys(grantsPrefix); !slices.Equal(left, []string{grantsPrefix + "node1", grantsPrefix + "node3"}) {
		t.Errorf("after node2 has expired, etcd has %v", left)
	}
	must(t, member(2).Renew(ctx))

	must(t, c.RevokeToken(ctx, "workers"))
	wantError(t, "a revoked token", member(4).Renew(ctx), "revoked")
}
