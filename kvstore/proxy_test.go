//go:build linux

package kvstore

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/testenv"
)

// starvedWatcher holds up the gRPC proxy's goroutine, with a response in flight,
// until 1.5 s after its watch was canceled.
type starvedWatcher struct{ clientv3.Watcher }

func (starvedWatcher) Watch(ctx context.Context, key string, _ ...clientv3.OpOption) clientv3.WatchChan {
	<-ctx.Done()
	out := make(chan clientv3.WatchResponse, 1)
	defer close(out)
	if key == Prefix {
		time.Sleep(1500 * time.Millisecond)
		out <- clientv3.WatchResponse{Header: &pb.ResponseHeader{}, Created: true}
	}
	return out
}

// Without the log hook in newWatchProxy, this panics. It needs the real clock: a
// fake one stands still while the proxy's goroutines wait for a mutex. It
// provokes a race in etcd's code, which the hook can only outwait, so it is in an
// area that runs without the race detector.
func TestWatchProxySurvivesStarvation(t *testing.T) {
	testenv.Release(t, testenv.Large)
	t.Parallel()
	running, stop := context.WithCancel(t.Context())
	server, stopped := newWatchProxy(running, starvedWatcher{})
	client, leave := context.WithTimeout(running, 100*time.Millisecond)
	defer leave()
	if err := server.Watch(&singleWatch{ctx: client, request: watchRequest(Prefix, 1)}); err == nil {
		t.Error("the watch ended without an error")
	}
	stop()
	<-stopped
}
