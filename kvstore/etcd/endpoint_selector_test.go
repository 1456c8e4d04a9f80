package etcd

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

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
)

// logBuffer is a log buffer that is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (n *logBuffer) Write(line []byte) (int, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.text.Write(line)
}

func (n *logBuffer) String() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.text.String()
}

// follower returns the endpoint of a member that is not the leader. It waits for all
// members, because a slow one may be the leader.
func follower(t *testing.T, s *etcd, endpoints []string) (endpoint string) {
	t.Helper()
	testenv.Eventually(t, "all members answer", func() bool {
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

// A member that accepts connections but does not respond fails no write, ends no
// watch, and does not count as an outage.
func TestMemberWithoutTheStore(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	m := startMembers(t, 3)
	var endpoints []string
	for _, p := range m {
		endpoints = append(endpoints, "https://"+p.config.ListenClient)
	}
	any := m[0].dial(t, nil).(*etcd)
	must(t, any.Put(ctx, kvstore.Prefix+"a", nil))
	// The leader keeps running: elections are not the subject here.
	silent := slices.Index(endpoints, follower(t, any, endpoints))
	var log *logBuffer
	open := func() *etcd {
		log = new(logBuffer)
		return m[0].dial(t, func(c *Config) {
			c.Endpoints = endpoints
			c.RequestTimeout = 2 * time.Minute
			c.Log = slog.New(slog.NewTextHandler(log, nil))
		}).(*etcd)
	}
	s := open()
	for s.selector.all[0] != endpoints[silent] {
		s = open() // until it selects that member
	}
	w := follow(t, s, "p/")
	w.want("listed: ")
	m[silent].signal(t, syscall.SIGSTOP)
	for i := range 20 {
		key := fmt.Sprintf("p/%02d", i)
		must(t, s.Put(ctx, key, nil, kvstore.Leased))
		w.want("put " + key + "=")
	}
	if status := s.Status(); !status.Connected || strings.Contains(log.String(), "lost the connection to etcd") {
		t.Errorf("status %+v, log:\n%s", status, log.String())
	}
	m[silent].signal(t, syscall.SIGCONT)
}
