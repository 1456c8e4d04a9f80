//go:build linux

package etcd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// transcript watches until a response is canceled or has an event for the key
// "end". It returns a line per event, which does not depend on batching.
func transcript(t *testing.T, ctx context.Context, client pb.WatchClient, req *pb.WatchRequest) (lines []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	stream, err := client.Watch(ctx)
	must(t, err)
	must(t, stream.Send(req))
	must(t, stream.CloseSend()) // which does not end a watch
	for {
		resp, err := stream.Recv()
		must(t, err)
		if resp.Created || resp.Canceled {
			lines = append(lines, fmt.Sprintf("watch %d: created %t, canceled %t, compacted %t",
				resp.WatchId, resp.Created, resp.Canceled, resp.CompactRevision > req.GetCreateRequest().StartRevision))
		}
		if resp.Canceled {
			return lines
		}
		for _, ev := range resp.Events {
			lines = append(lines, fmt.Sprintf("watch %d: %v %v", resp.WatchId, ev.Type, ev.Kv))
			if bytes.HasSuffix(ev.Kv.Key, []byte("/end")) {
				return lines
			}
		}
	}
}

func TestProxyWatchRespondsLikeEtcd(t *testing.T) {
	t.Parallel()
	const prefix = kvstore.Prefix + "a/"
	s := startSite(t, 1, func(s *site) {
		// A proxy's history starts historyMargin revisions back.
		for range historyMargin + 2 {
			put(t, s.writer, kvstore.Prefix+"old", nil)
		}
	})
	s.converge(0)
	compact(t, s.writer)
	start := s.writer.Status().Revision + 1
	put(t, s.writer, prefix+"one", []byte("1"))
	put(t, s.writer, kvstore.Prefix+"b/other", []byte("2"))
	ops := []kvstore.Op{{Kind: kvstore.OpDelete, Key: prefix + "one"}, {Kind: kvstore.OpPut, Key: prefix + "two"}}
	must(t, s.writer.Txn(t.Context(), nil, ops))
	put(t, s.writer, prefix+"three", []byte("3"))
	put(t, s.writer, prefix+"end", nil)
	must(t, s.writer.Delete(t.Context(), prefix+"end"))

	dial := func(ctx context.Context, p kvstore.Proxy) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", p.Address)
	}
	proxy, err := newProxyConn(s.nodes[0].proxy, SharedConfig{Name: "west", Dial: dial})
	must(t, err)
	defer proxy.close()
	direct := pb.NewWatchClient(s.writer.(*etcd).client.ActiveConnection())
	filter := func(f pb.WatchCreateRequest_FilterType) func(*pb.WatchCreateRequest) {
		return func(r *pb.WatchCreateRequest) { r.Filters = append(r.Filters, f) }
	}
	for name, change := range map[string]func(*pb.WatchCreateRequest){
		"an agent's request": func(*pb.WatchCreateRequest) {},
		"a later revision":   func(r *pb.WatchCreateRequest) { r.StartRevision += 2 },
		"a chosen ID":        func(r *pb.WatchCreateRequest) { r.WatchId = 7 },
		"no puts":            filter(pb.WatchCreateRequest_NOPUT),
		"no deletes":         filter(pb.WatchCreateRequest_NODELETE),
		"compacted": func(r *pb.WatchCreateRequest) {
			r.WatchId = 7
			r.StartRevision = 1
		},
	} {
		req := watchRequest(prefix, start)
		change(req.GetCreateRequest())
		want := transcript(t, t.Context(), direct, req)
		got := transcript(t, proxy.named(t.Context()), pb.NewWatchClient(proxy.conn), req)
		if len(want) < 2 || !slices.Equal(got, want) {
			t.Errorf("%s: the proxy sent\n%q, and etcd\n%q", name, got, want)
		}
	}

	for name, req := range map[string]*pb.WatchRequest{
		"private keys": watchRequest(kvstore.PrivatePrefix, start),
		"all keys":     watchRequest("", start),
		"no revision":  watchRequest(prefix, 0),
		"no watch":     {},
	} {
		stream, err := pb.NewWatchClient(proxy.conn).Watch(proxy.named(t.Context()))
		must(t, err)
		must(t, stream.Send(req))
		if resp, err := stream.Recv(); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s: got %v, %v; want InvalidArgument", name, resp, err)
		}
	}
}

// fedHistory is a history that the test feeds instead of an etcd.
type fedHistory struct {
	*history
	t *testing.T
}

func newFedHistory(t *testing.T) fedHistory {
	h := &history{s: &Shared{etcd: &etcd{}}, first: 1, changed: make(chan struct{}), clients: map[*client]struct{}{}}
	h.ctx, h.cancel = context.WithCancel(t.Context())
	t.Cleanup(h.s.wg.Wait)
	return fedHistory{h, t}
}

// commit adds a revision with that many values of 1 MiB, and lets the clients run.
func (h fedHistory) commit(values int) {
	revision := h.header().Revision + 1
	value := make([]byte, 1<<20)
	var events []*mvccpb.Event
	for i := range values {
		kv := &mvccpb.KeyValue{Key: fmt.Append(nil, kvstore.Prefix, i), Value: value, ModRevision: revision}
		events = append(events, &mvccpb.Event{Kv: kv})
	}
	must(h.t, h.add(events, &pb.ResponseHeader{Revision: revision}))
	synctest.Wait()
}

// watchClient is a stream whose Send blocks until the test takes the response.
type watchClient struct {
	responses chan *pb.WatchResponse
	ended     chan error
	leave     context.CancelFunc
}

// watch starts a watch at revision 1, and takes its created response.
func (h fedHistory) watch(prefix string, progress bool) watchClient {
	ctx, leave := context.WithCancel(h.t.Context())
	c := watchClient{make(chan *pb.WatchResponse), make(chan error, 1), leave}
	req := watchRequest(prefix, 1).GetCreateRequest()
	req.ProgressNotify = progress
	go func() {
		c.ended <- h.serveWatch(ctx, req, func(resp *pb.WatchResponse) error {
			select {
			case c.responses <- resp:
			case <-h.t.Context().Done():
			}
			return nil
		})
	}()
	<-c.responses
	return c
}

// next returns the response that is being sent, or nil.
func (c watchClient) next() *pb.WatchResponse {
	synctest.Wait()
	select {
	case resp := <-c.responses:
		return resp
	default:
		return nil
	}
}

// The sending goroutine is held up, with a response in flight, until long after
// its stream has ended.
func TestWatchProxySurvivesStarvation(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(fedHistory, watchClient)
		want error
	}{
		"the client leaves":   {func(_ fedHistory, c watchClient) { c.leave() }, context.Canceled},
		"the history is over": {func(h fedHistory, _ watchClient) { h.cancel() }, errUpstreamLost},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				h := newFedHistory(t)
				client := h.watch(kvstore.Prefix, true)
				h.commit(1)
				h.commit(1)
				c.end(h, client)
				if err := <-client.ended; !errors.Is(err, c.want) || h.hasClients() {
					t.Errorf("the watch ended with %v, want %v; still a client: %t", err, c.want, h.hasClients())
				}
				wait.Sleep(t.Context(), waitTimeout)
				if client.next() == nil || client.next() != nil {
					t.Error("want only the response that was in flight")
				}
			})
		})
	}
}

func TestProxyDropsOnlyTheClientThatCannotCatchUp(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := newFedHistory(t)
		stuck := h.watch(kvstore.Prefix, true)
		reading := h.watch(kvstore.Prefix, true)
		idle := h.watch(kvstore.Prefix+"none/", true)
		for revision := int64(1); revision <= 2*historyBytes>>20; revision++ {
			if first, _ := h.span(); (len(stuck.ended) > 0) != (first > 2) {
				t.Fatalf("the history starts at %d, and the client that needs 2 is dropped: %t", first, first <= 2)
			}
			h.commit(1)
			if resp := reading.next(); resp.GetHeader().GetRevision() != revision || len(resp.Events) != 1 {
				t.Fatalf("the client that reads did not get revision %d", revision)
			}
		}
		if err := <-stuck.ended; !errors.Is(err, errClientTooSlow) || len(reading.ended)+len(idle.ended) > 0 {
			t.Errorf("the stuck client got %v, and %d others were dropped", err, len(reading.ended)+len(idle.ended))
		}
	})
}

// Agents of all releases take the last revision of a proxy's response as complete.
func TestProxySendsWholeRevisions(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := newFedHistory(t)
		h.commit(3)
		h.commit(2)
		client := h.watch(kvstore.Prefix, true)
		for _, want := range []int{3, 2} {
			if resp := client.next(); len(resp.GetEvents()) != want || resp.Fragment {
				t.Errorf("got %d events, fragment %t; want %d", len(resp.GetEvents()), resp.GetFragment(), want)
			}
		}
	})
}

func TestProxyNotifiesOfProgressIfAsked(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := newFedHistory(t)
		asking := h.watch(kvstore.Prefix+"none/", true)
		other := h.watch(kvstore.Prefix+"none/", false)
		h.commit(1)
		if asking.next() != nil {
			t.Error("got a notification before the pause was over")
		}
		wait.Sleep(t.Context(), minProgressInterval)
		h.commit(1)
		if resp := asking.next(); resp.GetHeader().GetRevision() != 2 || len(resp.Events) > 0 {
			t.Errorf("got %v, want a notification of revision 2", resp.GetHeader())
		}
		if other.next() != nil {
			t.Error("a client that has not asked got a notification")
		}
	})
}

// A peer's etcd may send fields that do not count against historyBytes.
func TestProxyRetainsOnlyRequestedFields(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := newFedHistory(t)
		want := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte(kvstore.Prefix), ModRevision: 1}}
		padded := proto.CloneOf(want)
		padded.PrevKv = &mvccpb.KeyValue{Value: []byte("padding")}
		unknown := protowire.AppendString(protowire.AppendTag(nil, 99, protowire.BytesType), "padding")
		padded.ProtoReflect().SetUnknown(unknown)
		padded.Kv.ProtoReflect().SetUnknown(unknown)
		must(t, h.add([]*mvccpb.Event{padded}, &pb.ResponseHeader{}))
		if got := h.watch(kvstore.Prefix, true).next().GetEvents(); len(got) != 1 || !proto.Equal(got[0], want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
