package k8s

import (
	"context"
	"errors"
	"net/http"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/wait"
)

const (
	// overloadAfter is how long an API server may fail before it is spared: one that
	// starts does so for some seconds.
	overloadAfter = 15 * time.Second
	// overloadMost is the longest pause, which is client-go's own; up to twice that at random.
	overloadMost = 30 * time.Second
)

// overload spares an API server that answers and cannot serve. One that is away is
// asked again soon, which costs it nothing. It belongs to one reflector.
type overload struct{ since time.Time }

// pause takes what came of a request, and returns when the next one may follow.
func (o *overload) pause(ctx context.Context, err error) {
	var answer apierrors.APIStatus
	if !errors.As(err, &answer) || answer.Status().Code != http.StatusTooManyRequests && answer.Status().Code < http.StatusInternalServerError {
		o.since = time.Time{}
		return
	}
	if o.since.IsZero() {
		o.since = time.Now()
	}
	select {
	case <-time.After(wait.Jitter(min((time.Since(o.since)-overloadAfter)/2, overloadMost), 1)):
	case <-ctx.Done():
	}
}
