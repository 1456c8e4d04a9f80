package relay

import (
	"context"
	"encoding/base64"
	"time"

	"golang.org/x/time/rate"

	"causeway/internal/wait"
)

// Kubernetes stores the whole object on every write and keeps up to ten minutes
// of history, so a connection's cost is the total size of its object's versions.
const (
	// objectOverhead is roughly the stored size of an object without data.
	objectOverhead = 1200

	// Rates are in stored bytes per second. With all slots busy, readers add
	// about 730 MiB of history; etcd's default quota is 2 GiB.
	queryRate, queryBurst = 16 << 10, 2 << 20
	// Operators also transfer bundles and backups.
	commandRate, commandBurst = 32 << 10, 32 << 20
	// pollRate is the target for clients that poll. It stays below the limits,
	// so their responses are not delayed.
	pollRate = 8 << 10
)

// budget is a token bucket that is charged after the fact, because an end only
// learns of its peer's writes from the watch. It is safe for concurrent use.
type budget struct{ bucket *rate.Limiter }

func newBudget(kind Kind) budget {
	if kind != Queries {
		return budget{rate.NewLimiter(commandRate, commandBurst)}
	}
	return budget{rate.NewLimiter(queryRate, queryBurst)}
}

// charge accounts for one stored version of an object.
func (b budget) charge(o *session) {
	size := objectOverhead + base64.StdEncoding.EncodedLen(len(o.Spec.Data)+len(o.Status.Data))
	b.bucket.ReserveN(time.Now(), min(size, b.bucket.Burst()))
}

// until returns the time until the bucket holds the given number of bytes.
func (b budget) until(bytes int) time.Duration {
	missing := max(0, float64(bytes)-b.bucket.Tokens())
	return time.Duration(missing / float64(b.bucket.Limit()) * float64(time.Second))
}

// wait blocks until the bucket holds the given number of bytes, or ctx ends.
func (b budget) wait(ctx context.Context, bytes int) {
	for delay := b.until(bytes); delay > 0; delay = b.until(bytes) {
		if !wait.Sleep(ctx, delay) {
			return
		}
	}
}

// throttle delays writes while the budget is overdrawn. That slows the peer
// too, since it waits for acknowledgements.
func (b budget) throttle(put putFunc) putFunc {
	return func(ctx context.Context, h half, keepData bool) error {
		b.wait(ctx, 0)
		return put(ctx, h, keepData)
	}
}

// maxPart returns a part size whose cost is repaid well within peerTimeout, even
// if it is incompressible and heartbeats store it again.
func (b budget) maxPart() int {
	const seconds = 12
	return min(partSize, seconds*int(b.bucket.Limit()))
}
