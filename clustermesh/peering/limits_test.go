package peering

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
)

func TestHugeMessagesAreRefused(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	c, _ := joinRequest(t, east, west.token(tokens.Options{}))
	_, err := c.link.Look(t.Context(), &rpc.LookRequest{
		Token: c.credential(), Joiner: &rpc.Side{Mesh: strings.Repeat("x", nodelink.MaxMessage+1)},
	})
	if status.Code(err) != codes.ResourceExhausted {
		t.Errorf("got %v", err)
	}
	if _, err := c.look(t.Context(), c.own, false); err != nil {
		t.Errorf("after that: %v", err)
	}
}

// After a few invalid tokens, all tokens from that address are rejected for a
// minute.
func TestGuessing(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	c, _ := joinRequest(t, east, west.token(tokens.Options{}))
	right := c.token
	for range tokens.MaxFailures {
		c.token.Secret = tokens.New().Secret
		_, err := c.look(t.Context(), c.own, false)
		wantError(t, err, "unknown token")
	}
	c.token = right
	_, err := c.look(t.Context(), c.own, false)
	wantError(t, err, "too many rejected tokens from this address: wait a minute")
	west.clock.set(tokens.FailureWindow + time.Second)
	if _, err := c.look(t.Context(), c.own, false); err != nil {
		t.Errorf("a minute later: %v", err)
	}
}

// A peer's concurrent Verify calls do not all run at once.
func TestChecksForOthersAreBounded(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	east.mustConnect(west)
	begun := make(chan struct{}, maxVerifying+1)
	release := make(chan struct{})
	west.setVerify(func(context.Context, records.Peer) error {
		begun <- struct{}{}
		<-release
		return nil
	})
	p := east.peer("west")
	ask := func(within time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), within)
		defer cancel()
		return east.AskChecks(ctx, p, func(peercheck.Check) {})
	}
	var all sync.WaitGroup
	for range maxVerifying {
		all.Go(func() {
			if err := ask(time.Minute); err != nil {
				t.Error(err)
			}
		})
		<-begun
	}
	// The refusal is sent half a second before the deadline, which a busy machine
	// can miss.
	const busy = "it is busy running checks for other peers; try again"
	err := ask(time.Second)
	for until := time.Now().Add(30 * time.Second); err != nil && !strings.Contains(err.Error(), busy) &&
		time.Now().Before(until); {
		err = ask(time.Second)
	}
	wantError(t, err, busy)
	if len(begun) != 0 {
		t.Error("one more has begun")
	}
	close(release)
	all.Wait()
	must(t, ask(time.Minute))
}

// Calls for peers need a certificate from this cluster's CA, for a user that a
// record names.
func TestStrangersGetNothing(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	c, _ := joinRequest(t, east, west.token(tokens.Options{}))
	ctx := t.Context()
	calls := map[string]func(*rpc.Link) error{
		"confirm":   func(l *rpc.Link) error { return second(l.Confirm(ctx, &rpc.ConfirmRequest{})) },
		"report":    func(l *rpc.Link) error { return second(l.Report(ctx, &rpc.ReportRequest{})) },
		"locate":    func(l *rpc.Link) error { return second(l.Locate(ctx, &rpc.LocateRequest{})) },
		"renew":     func(l *rpc.Link) error { return second(l.Renew(ctx, &rpc.RenewRequest{})) },
		"leave":     func(l *rpc.Link) error { return second(l.Leave(ctx, &rpc.LeaveRequest{})) },
		"introduce": func(l *rpc.Link) error { return second(l.Introduce(ctx, &rpc.IntroduceRequest{To: "north"})) },
		"invite":    func(l *rpc.Link) error { return second(l.Invite(ctx, &rpc.InviteRequest{Cluster: "north"})) },
		"verify": func(l *rpc.Link) error {
			return east.client.RemoteVerify(ctx, l, false, func(peercheck.Check) {})
		},
	}
	for name, call := range calls {
		if err := call(c.link); status.Code(err) != codes.Unauthenticated {
			t.Errorf("%s without a certificate: %v", name, err)
		}
	}
	east.mustConnect(west)
	p := east.peer("west")
	for _, user := range []string{"agent", "root", "peer-east-aaaaaaaa", "peer-north-aaaaaaaa"} {
		for name, call := range calls {
			if err := east.callAs(t, west, user, call); !errors.Is(err, records.ErrLeft) {
				t.Errorf("%s as %s: %v", name, user, err)
			}
		}
	}
	if got := west.peer("east"); got.State != records.Connected || got.User == "" || p.State != records.Connected {
		t.Errorf("west's record is now %+v", got)
	}
}
