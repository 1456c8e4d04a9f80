package peering

import (
	"context"
	"testing"
	"time"

	"causeway/kvstore"
)

// lateRecords lists no peer records, and never delivers one.
type lateRecords struct{ kvstore.Store }

func (s lateRecords) Watch(ctx context.Context, prefix string) <-chan kvstore.Batch {
	if prefix == PeersPrefix {
		prefix += "none/"
	}
	return s.Store.Watch(ctx, prefix)
}

func TestRestartedNodeKeepsAPeerWhoseRecordIsLate(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	west.mustConnect(east)
	applied := east.peer("west")
	saved := encode(mustGet[[]storedIntent](t)(east.records.intents(t.Context())))
	restart := func() []Peer {
		w := &accessWatch{Decisions: &Decisions{
			Config: &Config{Store: lateRecords{east.records.Store}, Now: time.Now}, memory: newMemory(),
		}}
		must(t, w.memory.load(saved))
		w.memory.inherit([]Peer{applied})
		lists := make(chan Peers)
		background(t, func(ctx context.Context) error { w.deliver(ctx, lists); return nil })
		return (<-lists).List
	}
	if len(restart()) != 1 {
		t.Error("the node has dropped a peer that is in etcd")
	}
	must(t, east.records.Store.Delete(t.Context(), PeerKey("west")))
	if len(restart()) != 0 {
		t.Error("the node keeps a peer whose record was deleted")
	}
}
