package clustermesh

import (
	"context"
	"slices"

	"causeway/identity"
)

// SetTunnelKeys has all other nodes told that this one is reached with these keys, the one that it prefers first. It returns before that is so:
// the publication's row says when the store has it.
func (l *Own) SetTunnelKeys(ctx context.Context, keys []identity.TunnelKey) {
	keys = slices.Clone(keys)
	l.After(ctx, func() {
		if slices.Equal(l.Node.TunnelKeys, keys) {
			return
		}
		l.Node.TunnelKeys, l.Node.Version = keys, l.next()
		if err := l.putNode(); err != nil {
			l.Log.Error("the other nodes are not told of this node's new keys", "error", err)
		}
	})
}

// SetAliased has all other nodes told of which clusters this one knows pods by local
// names. It returns before that is so.
func (l *Own) SetAliased(ctx context.Context, ids []int) {
	l.After(ctx, func() {
		if slices.Equal(l.Node.Aliased, ids) {
			return
		}
		l.Node.Aliased, l.Node.Version = ids, l.next()
		if err := l.putNode(); err != nil {
			l.Log.Error("the other nodes are not told which tunnel addresses this one uses", "error", err)
		}
	})
}
