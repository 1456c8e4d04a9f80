package kvstore

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// notes keeps a log, which is written while it is read.
type notes struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (n *notes) Write(line []byte) (int, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.text.Write(line)
}

func (n *notes) String() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.text.String()
}

// follower returns the endpoint of a member that does not lead. All have to
// answer first: one that is slow to may be the leader.
func follower(t *testing.T, s *etcd, endpoints []string) (endpoint string) {
	t.Helper()
	eventually(t, "all members answer", func() bool {
		all, _ := members(t.Context(), s.client, endpoints)
		for _, m := range all {
			if m.status.GetLeader() != m.status.GetHeader().GetMemberId() {
				endpoint = m.endpoint
			}
		}
		return len(all) == len(endpoints)
	})
	return endpoint
}

// TestMemberWithoutTheStore: a member that accepts connections and can answer
// nothing costs no write, ends no watch, and is not the loss of the store.
func TestMemberWithoutTheStore(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	m := startMembers(t, 3)
	var endpoints []string
	for _, p := range m {
		endpoints = append(endpoints, "https://"+p.config.ListenClient)
	}
	any := m[0].dial(t, nil).(*etcd)
	must(t, any.Put(ctx, Prefix+"a", nil))
	// The leader stays: that others have to elect one is another matter.
	silent := slices.Index(endpoints, follower(t, any, endpoints))
	var log *notes
	open := func() *etcd {
		log = new(notes)
		return m[0].dial(t, func(c *Config) {
			c.Endpoints, c.RequestTimeout, c.Log = endpoints, 2*time.Minute, slog.New(slog.NewTextHandler(log, nil))
		}).(*etcd)
	}
	s := open()
	for s.seat.all[0] != endpoints[silent] {
		s = open() // until its requests go to that one
	}
	w := follow(t, s, "p/")
	w.want("listed: ")
	m[silent].signal(t, syscall.SIGSTOP)
	for i := range 20 {
		key := fmt.Sprintf("p/%02d", i)
		must(t, s.Put(ctx, key, nil, Leased))
		w.want("put " + key + "=")
	}
	if status := s.Status(); !status.Connected || strings.Contains(log.String(), "lost the connection to etcd") {
		t.Errorf("status %+v, log:\n%s", status, log.String())
	}
	m[silent].signal(t, syscall.SIGCONT)
}
