package records

import (
	"context"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/identity/pki"
	"causeway/internal/codec"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/kvstore/fake"
)

// samplePeer is west, as it is in east's store.
func samplePeer(t testing.TB) Peer {
	authority := mustGet[*pki.Authority](t)(pki.NewAuthority("west", time.Now()))
	pair := mustGet[pki.Pair](t)(authority.Issue(pki.Request{User: "peer-east-aaaaaaaa"}, time.Now()))
	return Peer{
		Cluster: peeringtest.Cluster("west", 2), State: Connected, Since: time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC),
		StoreEndpoints: []string{"https://172.29.2.2:2379"}, Endpoints: []string{"172.29.2.11:7958"},
		Authority: string(authority.CertPEM()),
		Cert:      string(pair.Cert), Key: string(pair.Key), User: "peer-west-bbbbbbbb",
		UserExpires: time.Date(2026, 12, 30, 12, 0, 0, 0, time.UTC),
	}
}

func TestPeerIsReadAsItWasWritten(t *testing.T) {
	want := samplePeer(t)
	value := EncodePeer(want)
	got, err := DecodePeer(PeerKey("west"), value)
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
	if len(value) > codec.MaxValue {
		t.Errorf("it takes %d bytes", len(value))
	}
}

func TestPeerIsRefused(t *testing.T) {
	for _, tc := range []struct {
		want   string
		change func(*Peer)
	}{
		{"for cluster north, which does not match the key", func(p *Peer) { p.Cluster.Name = "north"; p.User = "peer-north-aaaaaaaa" }},
		{"cluster ID is missing", func(p *Peer) { p.Cluster.ID = 0 }},
		{"not joining, connected or left", func(p *Peer) { p.State = "happy" }},
		{"etcd: 0 endpoints", func(p *Peer) { p.StoreEndpoints = nil }},
		{"etcd: endpoint", func(p *Peer) { p.StoreEndpoints = []string{"http://172.29.2.2:2379"} }},
		{"API: endpoint", func(p *Peer) { p.Endpoints = []string{"https://172.29.2.2:7958"} }},
		{"CA: ", func(p *Peer) { p.Authority = "" }},
		{"certificate", func(p *Peer) { p.Key = samplePeer(t).Key }},
		{"does not belong to cluster west", func(p *Peer) { p.User = "agent" }},
		{"does not belong to cluster west", func(p *Peer) { p.User = "peer-north-aaaaaaaa" }},
		{"since or userExpires is missing", func(p *Peer) { p.Since = time.Time{} }},
	} {
		p := samplePeer(t)
		tc.change(&p)
		_, err := DecodePeer(PeerKey("west"), EncodePeer(p))
		wantError(t, err, tc.want)
		if err != nil && strings.Contains(err.Error(), "PRIVATE") {
			t.Errorf("the error shows a key: %v", err)
		}
	}
	_, err := DecodePeer(kvstore.PrivatePrefix+"ca", EncodePeer(samplePeer(t)))
	wantError(t, err, "does not begin with")
}

func TestWatchPeers(t *testing.T) { bubble.Test(t, testWatchPeers) }

func testWatchPeers(t *testing.T) {
	store := fake.NewMemory()
	defer store.Close()
	ctx, cancel := context.WithCancel(t.Context())
	lists := WatchPeers(ctx, store)
	names := func(list Peers) (all string) {
		for _, p := range list.List {
			all += p.Name() + "=" + string(p.State) + " "
		}
		return all
	}
	if got := names(<-lists); got != "" {
		t.Errorf("at first %q", got)
	}
	west := samplePeer(t)
	north := west
	north.Cluster = peeringtest.Cluster("north", 3)
	north.User = "peer-north-aaaaaaaa"
	put := func(p Peer) { must(t, store.Put(ctx, PeerKey(p.Name()), EncodePeer(p))) }
	put(west)
	put(north)
	west.State = Left
	put(west)
	must(t, store.Put(ctx, PeerKey("north"), []byte("{}")))
	synctest.Wait() // The reader is now four lists behind, and gets only the newest.
	list := <-lists
	if got, want := names(list), "north=connected west=left "; got != want || list.Damaged[PeerKey("north")] == nil {
		t.Errorf("got %q of which %v is damaged; want %q, and north", got, list.Damaged, want)
	}
	must(t, store.Delete(ctx, PeerKey("north")))
	if list := <-lists; names(list) != "west=left " || len(list.Damaged) > 0 {
		t.Errorf("got %q, of which %v is damaged", names(list), list.Damaged)
	}
	cancel()
	for range lists { // until the channel is closed
	}
}

func FuzzDecodePeer(f *testing.F) {
	f.Add(EncodePeer(samplePeer(f)))
	f.Add([]byte(strings.Replace(string(EncodePeer(samplePeer(f))), `"since"`, `"since":"0000-01-01T00:00:00+01:00","x"`, 1)))
	f.Add([]byte("{}"))
	f.Fuzz(func(t *testing.T, value []byte) {
		p, err := DecodePeer(PeerKey("west"), value)
		if err != nil {
			return
		}
		again, err := DecodePeer(PeerKey("west"), EncodePeer(p))
		if err != nil || !reflect.DeepEqual(p, again) {
			t.Errorf("%+v is read as %+v: %v", p, again, err)
		}
	})
}

// Wiping the store disconnects no peer, and the lost records are restored.
func TestWatchPeersOutlivesItsStore(t *testing.T) {
	west := samplePeer(t)
	w := peersWatch{peers: map[string]Peer{}, damaged: map[string]error{}}
	defer func() {
		if len(w.damaged) > 0 {
			t.Errorf("records are taken for damaged: %v", w.damaged)
		}
	}()
	key := PeerKey(west.Name())
	put := kvstore.Event{Kind: kvstore.EventPut, Key: key, Value: EncodePeer(west), Revision: 40}
	gone := kvstore.Event{Kind: kvstore.EventDelete, Key: key}
	w.apply(kvstore.Batch{Events: []kvstore.Event{put}, Listed: true, Revision: 50})
	w.apply(kvstore.Batch{Events: []kvstore.Event{gone}, Listed: true, Revision: 3})
	if all := w.all(); len(all.List) != 1 || !all.Lost {
		t.Errorf("the store was emptied, and the peers are %+v", all)
	}
	w.apply(kvstore.Batch{Events: []kvstore.Event{gone}, Revision: 4})
	if all := w.all(); len(all.List) != 0 {
		t.Errorf("the peer was disconnected, and the peers are %+v", all)
	}
}
