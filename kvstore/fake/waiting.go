package fake

import (
	"context"

	"causeway/kvstore"
)

// Waiting is a Memory whose Get, while disconnected, blocks until its context
// is done, as the etcd client does when the server is unavailable.
type Waiting struct{ *Memory }

func (w Waiting) Get(ctx context.Context, key string) (kvstore.Entry, error) {
	if !w.Status().Connected {
		<-ctx.Done()
	}
	return w.Memory.Get(ctx, key)
}
