package etcd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

// rawAs returns a plain etcd client that authenticates as user.
func (p *process) rawAs(t testing.TB, user string) *clientv3.Client {
	t.Helper()
	cfg := p.as(t, user)
	must(t, cfg.Complete())
	client, err := NewClient(cfg)
	must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// A peer watches while its user is removed and created again.
func TestRevokedUserIsCutOff(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p, a, agent := prepared(t)
	must(t, a.GrantRead(ctx, "peer-west", kvstore.Prefix))
	peer := p.dialAs(t, "peer-west")
	watch := follow(t, peer, kvstore.Prefix)
	watch.want("listed: ")
	must(t, agent.Put(ctx, kvstore.Prefix+"a", []byte("1")))
	watch.want("put causeway/v1/a=1")
	raw := p.rawAs(t, "peer-west").Watch(ctx, kvstore.Prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-raw
	own := follow(t, agent, kvstore.Prefix)
	own.want("listed: put causeway/v1/a=1")

	began := time.Now()
	must(t, a.Revoke(ctx, "peer-west"))
	select {
	case resp, open := <-raw:
		if open && !denied(resp.Err()) {
			t.Errorf("the watch was told %v", resp.Err())
		}
	case <-time.After(waitTimeout):
		t.Error("the watch of a revoked user goes on")
	}
	must(t, agent.Put(ctx, kvstore.Prefix+"a", []byte("2")))
	own.want("put causeway/v1/a=2")
	var status kvstore.Status
	testenv.Eventually(t, "the peer sees that it is denied, by its watch and by its health check", func() bool {
		status = peer.Status()
		return status.Denied && !status.Connected
	})
	t.Logf("denied after %s", time.Since(began).Round(time.Millisecond))
	if !strings.Contains(status.LastError, `no user for our certificate "peer-west"`) ||
		!strings.Contains(status.LastError, "has disconnected this cluster") {
		t.Errorf("status %+v", status)
	}
	watch.wantNothing(300 * time.Millisecond)
	if s := agent.Status(); !s.Connected || s.Denied {
		t.Errorf("status of an agent: %+v", s)
	}

	must(t, a.GrantRead(ctx, "peer-west", kvstore.Prefix))
	// The change comes with the new listing, unless the watch resumes first.
	if events := watch.next().Events; len(events) != 1 || string(events[0].Value) != "2" {
		t.Errorf("the watch delivered %v, want the new value", events)
	}
	testenv.Eventually(t, "the peer sees that it is let in again", func() bool {
		s := peer.Status()
		return s.Connected && !s.Denied && s.LastError == ""
	})
}

func TestUserThatLosesARoleIsCutOff(t *testing.T) {
	t.Parallel()
	for name, take := range map[string]func(context.Context, *Access) error{
		"permission of the role": func(ctx context.Context, a *Access) error { return a.GrantRead(ctx, "peer-west", "other/") },
		"role of the user": func(ctx context.Context, a *Access) error {
			return second(a.client.UserRevokeRole(ctx, "peer-west", "peer-west"))
		},
		"role": func(ctx context.Context, a *Access) error { return second(a.client.RoleDelete(ctx, "peer-west")) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			p, a, agent := prepared(t)
			must(t, a.GrantRead(ctx, "peer-west", kvstore.Prefix))
			must(t, a.GrantRead(ctx, "peer-north", kvstore.Prefix))
			west := p.rawAs(t, "peer-west").Watch(ctx, kvstore.Prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
			north := p.rawAs(t, "peer-north").Watch(ctx, kvstore.Prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
			<-west
			<-north
			must(t, take(ctx, a))
			select {
			case resp, open := <-west:
				if open && !denied(resp.Err()) {
					t.Errorf("the watch was told %v", resp.Err())
				}
			case <-time.After(waitTimeout):
				t.Error("the watch goes on")
			}
			must(t, agent.Put(ctx, kvstore.Prefix+"a", nil))
			if resp := <-north; len(resp.Events) != 1 {
				t.Errorf("another peer's watch got %+v", resp)
			}
		})
	}
}

// The watch begins before authentication is enabled, when any client may read
// all keys.
func TestWatchFromBeforeUsers(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p := startProcess(t)
	raw := p.rawAs(t, "peer-west").Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-raw
	must(t, p.access(t).Prepare(ctx, "agent"))
	select {
	case resp, open := <-raw:
		if open && !denied(resp.Err()) {
			t.Errorf("the watch was told %v", resp.Err())
		}
	case <-time.After(waitTimeout):
		t.Error("the watch goes on")
	}
}

func TestDeniedWatchIsToldInStatus(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p, a, _ := prepared(t)
	must(t, a.GrantRead(ctx, "peer-west", kvstore.Prefix))
	peer := p.dialAs(t, "peer-west")
	watchCtx, cancel := context.WithCancel(ctx)
	out := peer.Watch(watchCtx, kvstore.PrivatePrefix)
	testenv.Eventually(t, "status tells of a watch that is denied", func() bool {
		s := peer.Status()
		return s.Connected && s.Denied && strings.Contains(s.LastError, kvstore.PrivatePrefix)
	})
	cancel()
	for range out {
		t.Error("a watch delivers what is denied")
	}
	testenv.Eventually(t, "the watch is forgotten", func() bool { return !peer.Status().Denied })
}

// TestLimitedUser covers calls that need no etcd permission, or are made before
// authentication is enabled.
func TestLimitedUser(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p := startProcess(t)
	peer := p.rawAs(t, "peer-west")
	for _, prepare := range []bool{false, true} {
		if prepare {
			a := p.access(t)
			must(t, a.Prepare(ctx, "agent"))
			must(t, a.GrantRead(ctx, "peer-west", kvstore.Prefix))
		}
		if _, err := peer.Get(ctx, kvstore.Prefix, clientv3.WithPrefix()); err != nil {
			t.Errorf("read: %v", err)
		}
		for what, err := range map[string]error{
			"put":          second(peer.Put(ctx, kvstore.Prefix+"x", "")),
			"delete":       second(peer.Delete(ctx, kvstore.Prefix+"x")),
			"empty txn":    second(peer.Txn(ctx).Commit()),
			"compact":      second(peer.Compact(ctx, 1)),
			"lease":        second(peer.Grant(ctx, 100)),
			"leases":       second(peer.Leases(ctx)),
			"members":      second(peer.MemberList(ctx)),
			"status":       second(peer.Status(ctx, peer.Endpoints()[0])),
			"alarms":       second(peer.AlarmList(ctx)),
			"users":        second(peer.UserList(ctx)),
			"own user":     second(peer.UserGet(ctx, "peer-west")),
			"enable":       second(peer.AuthEnable(ctx)),
			"authenticate": second(peer.Authenticate(ctx, "peer-west", "x")),
			"long key":     second(peer.Get(ctx, strings.Repeat("x", protocol.LimitedKey+1))),
			"snapshot":     takeSnapshot(ctx, peer),
		} {
			wantCode := codes.PermissionDenied
			if what == "long key" {
				wantCode = codes.InvalidArgument
			}
			if errorCode(err) != wantCode || (what != "long key" &&
				!strings.Contains(err.Error(), `user "peer-west" may only read and watch, not call`)) {
				t.Errorf("%s: %v", what, err)
			}
		}
	}
}

func takeSnapshot(ctx context.Context, c *clientv3.Client) error {
	r, err := c.Snapshot(ctx)
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = r.Read(make([]byte, 1))
	return err
}

func TestLimitedUserCannotPileUpWatches(t *testing.T) {
	t.Parallel()
	p, a, _ := prepared(t)
	must(t, a.GrantRead(t.Context(), "peer-west", kvstore.Prefix))
	watches := pb.NewWatchClient(p.rawAs(t, "peer-west").ActiveConnection())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	stream, err := watches.Watch(ctx)
	must(t, err)
	for range protocol.LimitedWatches + 1 {
		must(t, stream.Send(&pb.WatchRequest{
			RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(kvstore.Prefix)}},
		}))
	}
	for n := 0; err == nil; n++ {
		_, err = stream.Recv()
		if n > protocol.LimitedWatches {
			t.Fatal("more watches than allowed were begun")
		}
	}
	if errorCode(err) != codes.ResourceExhausted {
		t.Errorf("too many watches: %v", err)
	}

	var refused error
	for n := 0; n <= protocol.LimitedCalls && refused == nil; n++ {
		stream, err := watches.Watch(ctx)
		must(t, err)
		err = stream.Send(&pb.WatchRequest{
			RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(kvstore.Prefix)}},
		})
		if !errors.Is(err, io.EOF) { // EOF means that the stream was rejected, and Recv returns the cause
			must(t, err)
		}
		_, refused = stream.Recv()
		if refused != nil && n < protocol.LimitedCalls {
			t.Errorf("stream %d: %v", n, refused)
		}
	}
	if errorCode(refused) != codes.ResourceExhausted {
		t.Errorf("too many streams: %v", refused)
	}
	// Another connection is unaffected, and this one is served again once some
	// streams end.
	_, err = p.dialAs(t, "peer-west").List(t.Context(), kvstore.Prefix)
	must(t, err)
	cancel()
	testenv.Eventually(t, "calls are counted down", func() bool {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		stream, err := watches.Watch(ctx)
		must(t, err)
		must(t, stream.Send(&pb.WatchRequest{
			RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(kvstore.Prefix)}},
		}))
		_, err = stream.Recv()
		return err == nil
	})
}

func TestDeniedErrorsKeepTheCause(t *testing.T) {
	t.Parallel()
	p, _, _ := prepared(t)
	_, err := p.dialAs(t, "peer-west").Get(t.Context(), kvstore.Prefix+"a")
	if !errors.Is(err, kvstore.ErrDenied) || !strings.Contains(fmt.Sprint(err), "permission denied") ||
		errors.Is(err, kvstore.ErrUnavailable) {
		t.Errorf("got %v", err)
	}
}
