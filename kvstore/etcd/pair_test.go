package etcd

import (
	"log/slog"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sync/semaphore"

	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/wait"
)

func TestAProxyMayLagButNotFallBehind(t *testing.T) {
	const changes, pace = 200, 100 * time.Millisecond
	for name, test := range map[string]struct {
		delay, pace time.Duration
		avoided     bool
	}{
		"always a second late": {time.Second, pace, false},
		"three seconds late":   {3 * time.Second, pace, true},
		"at half the pace":     {0, 2 * pace, true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				start := func(node string, delay, pace time.Duration) *feed {
					f := &feed{
						node: node, messages: make(chan message, feedMessages), room: semaphore.NewWeighted(feedBytes),
					}
					go func() {
						wait.Sleep(t.Context(), delay)
						for revision := int64(1); revision <= changes && wait.Sleep(t.Context(), pace); revision++ {
							m := message{&pb.WatchResponse{
								Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{ModRevision: revision}}},
							}, time.Now()}
							f.room.TryAcquire(m.weight())
							f.messages <- m
						}
					}()
					return f
				}
				s := &Shared{etcd: &etcd{}, log: slog.New(slog.DiscardHandler), penalties: map[string]penalty{}}
				fast := start("fast", 0, pace)
				slow := start("slow", test.delay, test.pace)
				for begun := time.Now(); slow.revision < changes && s.advance(t.Context(), fast, slow) == nil; {
					revision := min(fast.revision, slow.revision)
					fast.take(revision)
					slow.take(revision)
					if lag := time.Since(begun) - time.Duration(revision)*pace; lag > maxLag+2*lagGrace {
						t.Fatalf("revision %d is %s late", revision, lag)
					}
				}
				if _, avoided := s.penalties["slow"]; avoided != test.avoided || len(s.penalties) > 1 {
					t.Errorf("penalties: %v", s.penalties)
				}
			})
		})
	}
}
