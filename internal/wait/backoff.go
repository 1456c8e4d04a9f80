package wait

import (
	"time"

	"github.com/cenkalti/backoff/v7"
)

// NewBackoff returns pauses that start at first and double up to limit. They have
// no jitter, so a loop that many nodes run at the same moment must add its own.
func NewBackoff(first, limit time.Duration) *backoff.ExponentialBackOff {
	return &backoff.ExponentialBackOff{InitialInterval: first, Multiplier: 2, MaxInterval: limit}
}
