package peering

import (
	"context"
	"testing"
	"time"

	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/kvstore"
)

// lateRecords lists no peer records, and never delivers one.
type lateRecords struct{ kvstore.Store }

func (s lateRecords) Watch(ctx context.Context, prefix string) <-chan kvstore.Batch {
	if prefix == records.PeersPrefix {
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
	saved := records.Encode(mustGet[[]peerstore.StoredIntent](t)(east.records.Intents(t.Context())))
	restart := func() []records.Peer {
		w := &accessWatch{Decisions: &Decisions{
			Config: &Config{Store: lateRecords{east.records.Store}, Now: time.Now}, memory: peerstore.NewMemory(),
		}}
		must(t, w.memory.Load(saved))
		w.memory.Inherit([]records.Peer{applied})
		lists := make(chan records.Peers)
		background(t, func(ctx context.Context) error { w.deliver(ctx, lists); return nil })
		return (<-lists).List
	}
	if len(restart()) != 1 {
		t.Error("the node has dropped a peer that is in etcd")
	}
	must(t, east.records.Store.Delete(t.Context(), records.PeerKey("west")))
	if len(restart()) != 0 {
		t.Error("the node keeps a peer whose record was deleted")
	}
}
