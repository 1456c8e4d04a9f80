package watch

import (
	"syscall"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"causeway/internal/dev/testenv/bubble"
)

func TestOverloadedServerIsSpared(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var o overload
		requests := func(err error, during time.Duration) (n int) {
			for began := time.Now(); time.Since(began) < during; n++ {
				o.pause(t.Context(), err)
				time.Sleep(maxRetry)
			}
			return n
		}
		if n := requests(apierrors.NewTooManyRequests("busy", 1), 10*time.Minute); n > 30 {
			t.Errorf("%d requests in 10 minutes to a server that is overloaded", n)
		}
		if n := requests(syscall.ECONNREFUSED, time.Minute); n != 20 {
			t.Errorf("%d requests in a minute to one that is away, want 20", n)
		}
		if n := requests(apierrors.NewServiceUnavailable("starting"), 12*time.Second); n != 4 {
			t.Errorf("%d requests in 12 s to one that starts, want 4", n)
		}
	})
}
