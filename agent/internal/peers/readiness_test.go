package peers

import (
	"testing"
	"testing/synctest"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/wait"
	"causeway/kvstore/fake"
)

func newChannelsWithWest() *Channels {
	c := NewChannels(&Channel{Cluster: "east", ID: 1, Local: true, Store: fake.NewMemory()})
	c.put(&Channel{Cluster: "west", ID: 2, Store: fake.NewMemory()})
	return c
}

func TestRestoredEntriesAreUsableButPermitNoPruning(t *testing.T) {
	c := newChannelsWithWest()
	c.SetSynced(2)
	if wait.IsClosed(c.OwnUsable()) {
		t.Error("a peer has made the local cluster usable")
	}

	c.SetRestored(1)
	if !wait.IsClosed(c.OwnUsable()) || wait.IsClosed(c.OwnSynced()) {
		t.Error("restored entries must be usable, and not synced")
	}

	c.SetSynced(1)
	if !wait.IsClosed(c.OwnSynced()) {
		t.Error("the local cluster is not synced")
	}
}

func TestAPeerDelaysTheStartOnlyForTheGrace(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*Channels)
		want   time.Duration
	}{
		"it syncs":           {func(c *Channels) { c.SetSynced(2) }, 0},
		"it is disconnected": {func(c *Channels) { c.remove("west") }, 0},
		"it is down":         {func(*Channels) {}, PeersGrace},
	} {
		bubble.Test(t, func(t *testing.T) {
			c := newChannelsWithWest()
			c.SetSynced(1)
			started := time.Now()
			usable := make(chan bool)
			go func() { usable <- c.AwaitUsable(t.Context(), started) }()
			synctest.Wait()

			test.change(c)
			if !<-usable || time.Since(started) != test.want {
				t.Errorf("%s: the wait took %s, want %s", name, time.Since(started), test.want)
			}
		})
	}
}
