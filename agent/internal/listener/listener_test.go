package listener

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"causeway/internal/dev/testenv/bubble"
)

func TestHubbleListenerReportsAPortInUseAndRetries(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		results := make(chan error)
		l := &Optional{
			Setting: "hubble.listen",
			Listen:  func(string) (net.Listener, error) { return nil, <-results },
			Serve:   func(ctx context.Context, _ net.Listener) error { <-ctx.Done(); return nil },
		}
		go l.Run(t.Context())
		results <- errors.New("address already in use")
		synctest.Wait()
		if got := strings.Join(l.Problems().Messages(), ""); !strings.HasPrefix(got, "hubble.listen: address already in use") {
			t.Errorf("problem %q", got)
		}
		results <- nil
		synctest.Wait()
		if got := l.Problems(); got != nil {
			t.Errorf("problems after the port became free: %q", got)
		}
	})
}
