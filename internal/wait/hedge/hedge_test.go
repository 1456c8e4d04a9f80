package hedge

import (
	"context"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

func TestFirst(t *testing.T) {
	for _, c := range []struct {
		candidates, results, discarded string
		took                           time.Duration
	}{
		{"", "", "", 0},
		{"works late", "works", "", 0},
		{"fails works", "fails works", "", 0},
		{"hangs hangs works", "works", "", 2 * Delay},
		{"late works", "works", "late", Delay},
		{"hangs fails", "hangs fails", "", time.Second},
	} {
		bubble.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			start := time.Now()
			discarded := ""
			results, ok := First(ctx, strings.Fields(c.candidates), func(ctx context.Context, kind string) (string, bool) {
				if kind == "hangs" || kind == "late" {
					<-ctx.Done()
				}
				return kind, kind == "works" || kind == "late"
			}, func(kind string) { discarded += kind })
			if strings.Join(results, " ") != c.results || ok != strings.HasSuffix(c.results, "works") || discarded != c.discarded || time.Since(start) != c.took {
				t.Errorf("got %q, %v, discarded %q after %s; want %+v", results, ok, discarded, time.Since(start), c)
			}
		})
	}
}
