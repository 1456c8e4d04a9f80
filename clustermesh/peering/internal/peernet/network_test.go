package peernet

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/wait"
	"causeway/tunnel/transit"
)

func TestGuestWaitsLongerOnlyForAResponsivePort(t *testing.T) {
	const timeout = 10 * time.Second
	for name, c := range map[string]struct {
		responses []error // each after 3 s; the last one repeats
		want      time.Duration
	}{
		"no route":               {[]error{syscall.ENETUNREACH}, 3 * time.Second},
		"unreachable host":       {[]error{syscall.EHOSTUNREACH}, timeout},
		"no backend":             {[]error{syscall.ECONNREFUSED}, 2 * timeout},
		"announced late":         {[]error{syscall.EHOSTUNREACH, nil}, 6 * time.Second},
		"announced, unknown key": {[]error{syscall.EHOSTUNREACH, transit.ErrRejected}, 2 * timeout},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				dials := 0
				n := &Network{DialGuest: func(ctx context.Context, _ string, _ []byte) (net.Conn, error) {
					if !wait.Sleep(ctx, 3*time.Second) {
						return nil, ctx.Err()
					}
					dials++
					return nil, c.responses[min(dials, len(c.responses))-1]
				}}
				began := time.Now()
				_, err := n.enterAsGuest(t.Context(), "transit.example:443", nil, timeout)
				took := time.Since(began).Truncate(time.Second)
				wantErr := c.responses[len(c.responses)-1]
				if took != c.want || !errors.Is(err, wantErr) {
					t.Errorf("got %v after %s, want %v after %s", err, took, wantErr, c.want)
				}
			})
		})
	}
}
