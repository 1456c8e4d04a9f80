package inspectcmd

import (
	"io"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/observe/api"
)

func TestWatchPrintsEachEventOnce(t *testing.T) {
	v := eventsView{Env: clitest.NewEnv(io.Discard, io.Discard, nil)}
	lost := func(ago time.Duration) api.Event {
		return api.Event{At: v.Now().Add(-ago), Kind: api.EventPeerLost, Cluster: "east", Peer: "west"}
	}
	v.unseen([]api.Event{lost(20 * time.Second)})

	// Another node has dated the first outage earlier, and there has been a second one.
	if fresh := v.unseen([]api.Event{lost(21 * time.Second), lost(5 * time.Second)}); len(fresh) != 1 || !fresh[0].At.Equal(lost(5*time.Second).At) {
		t.Errorf("the new events are %+v, want only the second outage", fresh)
	}
}
