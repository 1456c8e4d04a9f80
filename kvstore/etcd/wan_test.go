//go:build linux

package etcd

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"

	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/dev/testenv/slowlink"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

const kbit = 1000 / 8

// distantEtcd serves a fixed set of keys behind a link, on a fake clock.
type distantEtcd struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	link     *slowlink.Link
	listener *bufconn.Listener
	kvs      []*mvccpb.KeyValue
	// onPage, if set, may fail or delay a page. It gets the page's number, from 1.
	onPage func(n int64, req *pb.RangeRequest) error
	// changes are sent to each watch.
	changes                      []*mvccpb.Event
	revision, pages, sent, dials atomic.Int64
}

func startDistantEtcd(t *testing.T, link *slowlink.Link, keys, size int) *distantEtcd {
	d := &distantEtcd{link: link, listener: bufconn.Listen(256 << 10)}
	d.revision.Store(1)
	value := make([]byte, size)
	for i := range keys {
		d.kvs = append(d.kvs, &mvccpb.KeyValue{Key: fmt.Appendf(nil, "%s%07d", kvstore.Prefix, i), Value: value, ModRevision: 1})
	}
	server := grpc.NewServer(grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
		MinTime: time.Second, PermitWithoutStream: true,
	}))
	pb.RegisterKVServer(server, d)
	pb.RegisterWatchServer(server, d)
	go server.Serve(d.listener)
	t.Cleanup(server.Stop)
	return d
}

func (d *distantEtcd) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: 1, Revision: d.revision.Load()}
}

func (d *distantEtcd) Range(_ context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	if req.CountOnly {
		return &pb.RangeResponse{Header: d.header()}, nil
	}
	if n := d.pages.Add(1); d.onPage != nil {
		if err := d.onPage(n, req); err != nil {
			return nil, err
		}
	}
	from, _ := slices.BinarySearchFunc(d.kvs, req.Key, func(kv *mvccpb.KeyValue, key []byte) int {
		return slices.Compare(kv.Key, key)
	})
	left := d.kvs[from:]
	page := left[:min(len(left), int(req.Limit))]
	d.sent.Add(int64(len(page)))
	return &pb.RangeResponse{Header: d.header(), Kvs: page, More: len(page) < len(left), Count: int64(len(left))}, nil
}

func (d *distantEtcd) Watch(stream pb.Watch_WatchServer) error {
	for {
		req, err := stream.Recv()
		if err != nil {
			return err
		}
		stream.Send(&pb.WatchResponse{Header: d.header(), Created: req.GetCreateRequest() != nil})
		if req.GetCreateRequest() != nil && len(d.changes) > 0 {
			stream.Send(&pb.WatchResponse{Header: d.header(), Events: d.changes})
		}
	}
}

func (d *distantEtcd) config() Config {
	return Config{Endpoints: []string{"http://one:1"}, Dial: func(ctx context.Context, _ string) (net.Conn, error) {
		d.dials.Add(1)
		return d.link.Dial(ctx, d.listener.Dial)
	}}
}

func (d *distantEtcd) dial(t *testing.T, remote bool, otherMembers ...string) kvstore.Store {
	cfg := d.config()
	cfg.Remote = remote
	cfg.Endpoints = append(cfg.Endpoints, otherMembers...)
	s, err := Dial(t.Context(), cfg)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// dialSite returns the stores of a cluster's nodes, which share the etcd.
func (d *distantEtcd) dialSite(t *testing.T, nodes int) (stores []kvstore.Store) {
	listeners := map[string]*bufconn.Listener{}
	for i := range nodes {
		listeners[fmt.Sprint(i)] = bufconn.Listen(1 << 20)
	}
	dial := func(ctx context.Context, p kvstore.Proxy) (net.Conn, error) {
		return listeners[p.Node].DialContext(ctx)
	}
	for i := range nodes {
		s, err := DialShared(t.Context(), d.config(), SharedConfig{Name: "west", Dial: dial})
		must(t, err)
		var serving sync.WaitGroup
		serving.Go(func() {
			NewProxyServer(func(string) *Shared { return s }).Serve(t.Context(), listeners[fmt.Sprint(i)])
		})
		t.Cleanup(func() { serving.Wait(); s.Close() })
		var proxies []kvstore.Proxy
		for j := range nodes {
			proxies = append(proxies, kvstore.Proxy{Node: fmt.Sprint(j), Self: i == j})
		}
		s.SetProxies(proxies, nodes)
		stores = append(stores, s)
	}
	return stores
}

func wantBatch(t *testing.T, batches <-chan kvstore.Batch, events int, within time.Duration) kvstore.Batch {
	t.Helper()
	select {
	case b := <-batches:
		if len(b.Events) != events {
			t.Fatalf("got %d events, want %d", len(b.Events), events)
		}
		return b
	case <-time.After(within):
		t.Fatalf("no batch within %s", within)
		return kvstore.Batch{}
	}
}

func wantSteady(t *testing.T, s kvstore.Store) {
	t.Helper()
	if status := s.Status(); !status.Connected || status.Reconnects > 0 {
		t.Errorf("the connection was reported as lost: %+v", status)
	}
}

func TestSlowLinkListsAndWatches(t *testing.T) {
	for _, link := range []*slowlink.Link{
		{RTT: time.Millisecond, Rate: 256 * kbit}, {RTT: 800 * time.Millisecond, Rate: 64 * kbit},
	} {
		bubble.Test(t, func(t *testing.T) {
			const keys, size = 1200, 1000
			d := startDistantEtcd(t, link, keys, size)
			d.changes = []*mvccpb.Event{{
				Kv: &mvccpb.KeyValue{Key: d.kvs[0].Key, Value: make([]byte, keys*size), ModRevision: 2},
			}}
			s := d.dial(t, true, "http://two:1", "http://three:1")
			batches := s.Watch(t.Context(), kvstore.Prefix)
			transfer := time.Duration(keys*size/link.Rate) * time.Second
			wantBatch(t, batches, keys, transfer*3/2)
			wantBatch(t, batches, 1, transfer*3/2)
			wantSteady(t, s)
			if d.sent.Load() != keys || d.dials.Load() != 1 {
				t.Errorf("%d keys were sent, on %d connections", d.sent.Load(), d.dials.Load())
			}
		})
	}
}

func TestSlowLinkListsThroughProxies(t *testing.T) {
	for _, link := range []*slowlink.Link{
		{RTT: time.Millisecond, Rate: 256 * kbit}, {RTT: 800 * time.Millisecond, Rate: 256 * kbit},
	} {
		bubble.Test(t, func(t *testing.T) {
			const keys, size = 2000, 500
			d := startDistantEtcd(t, link, keys, size)
			var watches []<-chan kvstore.Batch
			stores := d.dialSite(t, 5)
			for _, s := range stores {
				watches = append(watches, s.Watch(t.Context(), kvstore.Prefix))
			}
			for _, batches := range watches {
				wantBatch(t, batches, keys, 5*time.Minute)
			}
			for i, s := range stores {
				wantSteady(t, s)
				if via := s.Status().Via; i >= 2 && !slices.Equal(via, []string{"0", "1"}) {
					t.Errorf("node %d watches via %q", i, via)
				}
			}
			// Each proxy lists once for itself, and once for the others. The four
			// listings share the link, so each may repeat a page that timed out.
			if got, most := d.sent.Load(), int64(4*(keys+1000)); got > most {
				t.Errorf("%d keys crossed the link, want at most %d", got, most)
			}
		})
	}
}

func TestListingResumesAfterATimeout(t *testing.T) {
	for _, remote := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			const keys = 6000
			d := startDistantEtcd(t, &slowlink.Link{}, keys, 1)
			var limits []int64
			d.onPage = func(n int64, req *pb.RangeRequest) error {
				limits = append(limits, req.Limit)
				if n > 1 && req.Revision != 1 {
					t.Errorf("page %d is at revision %d", n, req.Revision)
				}
				if n == 2 {
					d.revision.Add(1)
					d.link.Stall(7 * time.Second)
				}
				return nil
			}
			if b := wantBatch(t, d.dial(t, remote).Watch(t.Context(), kvstore.Prefix), keys, time.Minute); b.Revision != 1 {
				t.Errorf("listed at revision %d", b.Revision)
			}
			if d.sent.Load() > keys+limits[1] || limits[2] >= limits[1] || limits[len(limits)-1] != protocol.ListPage {
				t.Errorf("%d keys were sent, in pages of %v", d.sent.Load(), limits)
			}
		})
	}
}

func TestListShrinksItsPagesOnASlowLink(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := startDistantEtcd(t, &slowlink.Link{}, 3000, 1)
		d.onPage = func(_ int64, req *pb.RangeRequest) error {
			time.Sleep(time.Duration(req.Limit) * 10 * time.Millisecond)
			return nil
		}
		if entries, err := d.dial(t, false).List(t.Context(), kvstore.Prefix); err != nil || len(entries) != 3000 {
			t.Errorf("%d entries, %v", len(entries), err)
		}
	})
}

func TestListingStartsOverAfterACompaction(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := startDistantEtcd(t, &slowlink.Link{}, 3000, 1)
		d.onPage = func(n int64, req *pb.RangeRequest) error {
			if n == 2 {
				d.kvs = d.kvs[1:]
				d.revision.Store(5)
			}
			if req.Revision == 1 {
				return rpctypes.ErrGRPCCompacted
			}
			return nil
		}
		if b := wantBatch(t, d.dial(t, true).Watch(t.Context(), kvstore.Prefix), 2999, time.Minute); b.Revision != 5 {
			t.Errorf("listed at revision %d", b.Revision)
		}
	})
}

func TestSilenceIsJudgedByTheRTT(t *testing.T) {
	for _, test := range []struct {
		rtt, tolerated, noticed time.Duration
	}{
		{time.Millisecond, time.Second, probeInterval + probeTimeout + 10*time.Millisecond},
		{800 * time.Millisecond, 6 * time.Second, 12 * time.Second},
	} {
		bubble.Test(t, func(t *testing.T) {
			d := startDistantEtcd(t, &slowlink.Link{RTT: test.rtt}, 0, 0)
			s := d.dial(t, true)
			for range 10 {
				time.Sleep(15 * time.Second)
				d.link.Stall(test.tolerated)
			}
			time.Sleep(15 * time.Second)
			wantSteady(t, s)
			d.link.Stall(time.Hour)
			time.Sleep(test.noticed)
			if status := s.Status(); status.Connected || !strings.Contains(status.LastError, "no response within") {
				t.Errorf("RTT %s: after %s of silence: %+v", test.rtt, test.noticed, status)
			}
			time.Sleep(keepaliveTime)
			if d.dials.Load() < 2 {
				t.Errorf("RTT %s: the silent connection was not replaced", test.rtt)
			}
		})
	}
}

// Each page makes etcd count all remaining keys, so their number decides the time.
func TestNearbyListingNeedsNoMorePages(t *testing.T) {
	pages := func(s pageSizer) (n int) {
		for left := int64(1_000_000); left > 0; n++ {
			limit := s.limit
			s.succeeded(int(limit)*500, 200*time.Millisecond, left)
			left -= limit
		}
		return n
	}
	remote := &etcd{timeout: defaultRequestTimeout, wan: new(wan)}
	remote.wan.rtt.Add(time.Millisecond)
	local := &etcd{timeout: defaultRequestTimeout}
	if got, want := pages(remote.newPageSizer()), pages(local.newPageSizer()); got > want+1 {
		t.Errorf("%d pages, and %d within a cluster", got, want)
	}
}
