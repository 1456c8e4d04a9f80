package rows

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore/fake"
)

func TestOnlyANodeThatHasReadTheRowsStartsWithoutEtcd(t *testing.T) {
	file := filepath.Join(t.TempDir(), "rows.json")
	bubble.Test(t, func(t *testing.T) {
		// starts reports whether Await returns within a minute of an etcd outage.
		starts := func() bool {
			store := fake.NewMemory()
			store.Disconnect()
			n := start(t, store, file)
			done := make(chan bool, 1)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			go n.Keep(ctx)
			go func() { done <- n.Await(t.Context()) }()
			time.Sleep(time.Minute + time.Nanosecond)
			started := len(done) > 0
			store.Reconnect()
			time.Sleep(time.Minute)
			return <-done && started
		}
		if starts() {
			t.Error("a new node has not waited for etcd")
		}
		if !starts() {
			t.Error("a node with saved rows has waited for etcd")
		}

		for _, damaged := range []string{"", `[{"route":`} {
			if err := os.WriteFile(file, []byte(damaged), 0o600); err != nil {
				t.Fatal(err)
			}
			if starts() {
				t.Errorf("a node whose file has %q has not waited for etcd", damaged)
			}
		}
	})
}
