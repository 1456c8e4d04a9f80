package filter

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"

	"causeway/internal/dev/testenv/bubble"
)

// issuer serves one key, whose ID is the number of the fetch.
type issuer struct {
	set     keySet
	mu      sync.Mutex
	fetches int
	down    bool
}

const fetchTakes = 100 * time.Millisecond

func (i *issuer) get(ctx context.Context, missing bool) string {
	keys := i.set.get(ctx, missing, func() (keyFetch, error) {
		return func() ([]jose.JSONWebKey, error) {
			time.Sleep(fetchTakes)
			i.mu.Lock()
			defer i.mu.Unlock()
			i.fetches++
			if i.down {
				return nil, errors.New("unreachable")
			}
			return []jose.JSONWebKey{{KeyID: fmt.Sprint(i.fetches)}}, nil
		}, nil
	})
	if keys == nil {
		return "none"
	}
	return keys[0].KeyID
}

func (i *issuer) setDown(down bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.down = down
}

func TestKeySetRotatesAndExpires(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var i issuer
		// expect waits, and then asks from many requests at once.
		expect := func(when string, after time.Duration, missing bool, want string, waits time.Duration) {
			t.Helper()
			time.Sleep(after + time.Millisecond)
			began := time.Now()
			var requests sync.WaitGroup
			for range 20 {
				requests.Go(func() {
					if got := i.get(t.Context(), missing); got != want || time.Since(began) != waits {
						t.Errorf("%s: got key %s after %v, want %s after %v", when, got, time.Since(began), want, waits)
					}
				})
			}
			requests.Wait()
		}
		i.setDown(true)
		expect("before any success", 0, false, "none", fetchTakes)
		i.setDown(false)
		expect("right after a failure", 0, false, "none", 0)
		expect("after a pause", keysRetry, false, "2", fetchTakes)
		if got := i.set.describeFailure(); got != "" {
			t.Errorf("after a success: %s", got)
		}
		expect("with unknown key IDs", keysRetry, true, "2", 0)
		expect("with a rotated key", keysPause, true, "3", fetchTakes)
		expect("during a refresh", keysRefresh, false, "3", 0)
		expect("after it", fetchTakes, false, "4", 0)
		i.setDown(true)
		expect("during an outage", keysLifetime-time.Minute, false, "4", 0)
		time.Sleep(2 * fetchTakes)
		if got := i.set.describeFailure(); !strings.HasPrefix(got, "unreachable; its cached keys expire at ") {
			t.Errorf("while the keys last: %q", got)
		}
		expect("after the lifetime", time.Minute, false, "none", fetchTakes)
	})
}

func TestKeySetFetchOutlivesItsRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var i issuer
		if i.set.get(t.Context(), false, func() (keyFetch, error) { return nil, errors.New("no") }) != nil {
			t.Error("there are keys without a fetch")
		}
		gone, cancel := context.WithCancel(t.Context())
		cancel()
		i.get(gone, false)
		synctest.Wait()
		if got := i.get(t.Context(), false); got != "1" {
			t.Errorf("the next client got key %s", got)
		}
	})
}
