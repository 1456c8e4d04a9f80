package relay

import (
	"context"
	"crypto/tls"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"causeway/tunnel/transit/internal/wire"
)

const (
	// The TLS handshakes of one key. Only those that prove the key count.
	handshakeRate  = 100 // per second
	handshakeBurst = 300
	// The repeated hellos of one key that get a welcome, per second and in a burst.
	repeatRate = 100
)

// grant is a key with its access rights and limits.
type grant struct {
	key   wire.Key
	owner owner // nil for a guest
	// ctx ends when the key is removed, which closes its connections.
	ctx    context.Context
	revoke context.CancelFunc

	stamps              replayFilter
	handshakes, repeats *rate.Limiter
	listener            func() (*tls.Config, error)
	// For a guest: its expiry in Unix seconds, and its open streams.
	expires, streams atomic.Int64
}

func newGrant(ctx context.Context, key wire.Key, o owner) *grant {
	g := &grant{key: key, owner: o, handshakes: rate.NewLimiter(handshakeRate, handshakeBurst)}
	g.repeats = rate.NewLimiter(repeatRate, repeatRate)
	g.ctx, g.revoke = context.WithCancel(ctx)
	g.listener = sync.OnceValues(func() (*tls.Config, error) { return key.TLS(false) })
	return g
}

// keyring holds the grants that a port accepts.
type keyring struct {
	grants atomic.Pointer[map[wire.KeyID]*grant]
}

// find returns the grant of a key, or nil.
func (k *keyring) find(id wire.KeyID) *grant {
	g := k.all()[id]
	if g != nil && g.owner == nil && time.Now().Unix() >= g.expires.Load() {
		return nil
	}
	return g
}

func (k *keyring) all() map[wire.KeyID]*grant {
	if grants := k.grants.Load(); grants != nil {
		return *grants
	}
	return nil
}

// findOrCreate returns the ring's grant for a key and owner, or a new one.
func (k *keyring) findOrCreate(ctx context.Context, key wire.Key, o owner) *grant {
	if g := k.all()[key.ID]; g != nil && g.owner == o {
		return g
	}
	return newGrant(ctx, key, o)
}

// replace sets the grants, and revokes those that are no longer among them.
func (k *keyring) replace(grants []*grant) {
	before := k.all()
	now := make(map[wire.KeyID]*grant, len(grants))
	for _, g := range grants {
		now[g.key.ID] = g
	}
	k.grants.Store(&now)
	for id, g := range before {
		if now[id] != g {
			g.revoke()
		}
	}
}
