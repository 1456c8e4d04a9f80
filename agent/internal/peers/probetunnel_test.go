package peers

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/agent/internal/tunnels"
	"causeway/identity"
)

type echoLinks struct {
	Links
	err error
}

func (e echoLinks) Ask(context.Context, identity.Node, time.Duration) (time.Duration, error) {
	return time.Millisecond, e.err
}

func TestLateHandshakeIsNotBlamedOnAFirewall(t *testing.T) {
	for _, err := range []error{nil, os.ErrDeadlineExceeded} {
		l := probeOf(distantPeer{}, time.Millisecond, "")
		l.cfg.Links = echoLinks{err: err}
		l.cfg.Ports = &tunnels.Ports{VXLAN: 4789}
		got := l.afterHandshake(t.Context(), checkResult{err: os.ErrDeadlineExceeded, node: &identity.Node{}})
		if got.err != err || strings.Contains(got.cause, "host firewall") != (err != nil) {
			t.Errorf("the echo after the handshake returns %v: got %+v", err, got)
		}
	}
}
