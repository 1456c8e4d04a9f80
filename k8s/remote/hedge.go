package remote

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"causeway/internal/wait/hedge"
)

const (
	// hedgeDelay is how long a pod may take to respond before the next one is tried too. It
	// leaves time for a second attempt within the 3 s that top and the UI wait.
	hedgeDelay = 1500 * time.Millisecond
	// maxAttempts bounds the pods that are tried for a fault that they all have.
	maxAttempts = 10
)

// responsive has the pod that last responded, by API server and container. It is tried first,
// so that a command waits only once for a dead node, and stays with one agent.
var responsive sync.Map

// dialAny connects to the first pod that responds. The pods of a dead node stay Ready for about a
// minute, and the API server takes 30 s to give up on an exec there.
func (a *agent) dialAny(ctx context.Context, args []string) (net.Conn, error) {
	key := a.rest.Host + " " + a.container
	pods := slices.Clone(a.pods)
	if last, ok := responsive.Load(key); ok {
		if i := slices.Index(pods, last.(types.NamespacedName)); i >= 0 {
			pods[0], pods[i] = pods[i], pods[0]
		}
	}

	pods = pods[:min(len(pods), maxAttempts)]
	conn, winner, err := dialFirst(ctx, len(pods), func(ctx context.Context, i int) (net.Conn, error) {
		one := *a
		one.pods = pods[i : i+1]
		return dialOne(ctx, &one, args)
	})
	if err == nil {
		responsive.Store(key, pods[winner])
	}
	return conn, err
}

// attempt is the result of one dial.
type attempt struct {
	index int
	conn  net.Conn
}

// dialFirst starts up to n dials, each when an earlier one has failed or hedgeDelay has passed. It
// returns the first connection and its index, or else the earliest error.
func dialFirst(ctx context.Context, n int, dial func(context.Context, int) (net.Conn, error)) (net.Conn, int, error) {
	indexes := make([]int, n)
	for i := range indexes {
		indexes[i] = i
	}

	var failed sync.Once
	var firstErr error
	try := func(ctx context.Context, index int) (attempt, bool) {
		if ctx.Err() != nil {
			return attempt{}, false
		}
		conn, err := dial(ctx, index)
		if err != nil {
			failed.Do(func() { firstErr = err })
		}
		return attempt{index, conn}, err == nil
	}

	attempts, ok := hedge.FirstAfter(ctx, hedgeDelay, indexes, try, func(late attempt) { late.conn.Close() })
	if !ok {
		return nil, 0, cmp.Or(ctx.Err(), firstErr)
	}
	winner := attempts[len(attempts)-1]
	return winner.conn, winner.index, nil
}
