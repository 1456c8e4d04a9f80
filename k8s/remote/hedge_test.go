package remote

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

func TestDeadNodeDoesNotBlockTheDial(t *testing.T) {
	errRefused := errors.New("refused")
	for name, test := range map[string]struct {
		pods   []string
		winner int
		took   time.Duration
		err    error
	}{
		"the first responds": {pods: []string{"ok", "ok"}},
		"a dead node":        {pods: []string{"silent", "ok"}, winner: 1, took: hedgeDelay},
		"a refusal":          {pods: []string{"refuses", "ok"}, winner: 1},
		"a slow link":        {pods: []string{"slow", "slow"}, took: 2 * hedgeDelay},
		"all refuse":         {pods: []string{"refuses", "refuses"}, err: errRefused},
		"all are dead":       {pods: []string{"silent", "silent"}, took: time.Minute, err: context.DeadlineExceeded},
	} {
		bubble.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			began := time.Now()
			_, winner, err := dialFirst(ctx, len(test.pods), func(ctx context.Context, i int) (net.Conn, error) {
				delays := map[string]time.Duration{"slow": 2 * hedgeDelay, "silent": time.Hour}
				select {
				case <-time.After(delays[test.pods[i]]):
				case <-ctx.Done():
					return nil, ctx.Err()
				}

				if test.pods[i] == "refuses" {
					return nil, errRefused
				}
				conn, _ := net.Pipe()
				return conn, nil
			})
			if took := time.Since(began); winner != test.winner || took != test.took || !errors.Is(err, test.err) {
				t.Errorf("%s: pod %d after %s, with the error %v", name, winner, took, err)
			}
		})
	}
}
