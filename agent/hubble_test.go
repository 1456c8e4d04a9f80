package agent

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/testbed/bubble"
)

func TestHubbleSocketPath(t *testing.T) {
	for _, test := range []struct{ api, configured, want string }{
		{"/run/causeway/agent.sock", "", "/run/causeway/hubble.sock"},
		{"/run/east.sock", "", "/run/east-hubble.sock"},
		{"/run/hubble.sock", "", "/run/hubble-hubble.sock"},
		{"/run/causeway/agent.sock", "/run/h.sock", "/run/h.sock"},
		{"/run/causeway/agent.sock", "none", ""},
	} {
		c := Config{Socket: test.api, Hubble: HubbleConfig{Socket: test.configured}}
		if got := c.hubbleSocket(); got != test.want {
			t.Errorf("%+v: got %q", test, got)
		}
	}
}

func TestHubbleListenerReportsAPortInUseAndRetries(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		results := make(chan error)
		l := &optionalListener{
			setting: "hubble.listen",
			listen:  func(string) (net.Listener, error) { return nil, <-results },
			serve:   func(ctx context.Context, _ net.Listener) error { <-ctx.Done(); return nil },
		}
		go l.run(t.Context(), time.Second)
		results <- errors.New("address already in use")
		synctest.Wait()
		if got := strings.Join(l.problems(), ""); !strings.HasPrefix(got, "hubble.listen: address already in use") {
			t.Errorf("problem %q", got)
		}
		results <- nil
		synctest.Wait()
		if got := l.problems(); got != nil {
			t.Errorf("problems after the port became free: %q", got)
		}
	})
}
