package peering

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering/tokens"
	"causeway/internal/dev/testenv/slowlink"
)

// At this RTT, a request takes longer than a nearby peer has to acknowledge a
// disconnect.
func TestConnectAndDisconnectADistantPeer(t *testing.T) {
	t.Parallel()
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	link := &slowlink.Link{RTT: 150 * time.Millisecond}
	dial := east.network.Dial
	east.network.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		return link.Dial(ctx, func() (net.Conn, error) { return dial(ctx, network, address) })
	}
	events, err := east.connect(west.token(tokens.Options{}), ConnectOptions{})
	if err != nil || !strings.Contains(events.String(), "in sync") {
		t.Fatalf("%v\n%s", err, events)
	}
	if got := east.RTT("west"); got < link.RTT {
		t.Errorf("measured an RTT of %s", got)
	}
	east.disconnector.notifyTimeout = notifyTimeout
	if done, err := east.Disconnect(t.Context(), "west", false); err != nil || !done.Told {
		t.Errorf("%+v, %v", done, err)
	}
}
