package etcd

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
)

// captureLog collects the warnings of all later starts of a member.
func (p *process) captureLog(t *testing.T) {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	must(t, err)
	p.log = log
	p.config.LogLevel = "warn"
	t.Cleanup(func() {
		if text := p.logged(t); t.Failed() {
			t.Logf("end of the log of %s:\n%s", p.config.Name, text[max(0, len(text)-4000):])
		}
		log.Close()
	})
}

func (p *process) logged(t *testing.T) string {
	text, err := os.ReadFile(p.log.Name())
	must(t, err)
	return string(text)
}

// wantWaiting checks that a member logs a reason to wait and writes no data.
func (p *process) wantWaiting(t *testing.T, reason string) {
	t.Helper()
	testenv.Eventually(t, p.config.Name+" logs: "+reason, func() bool {
		if _, err := os.Stat(filepath.Join(p.config.DataDir, "member")); err == nil {
			t.Fatalf("%s started etcd instead of waiting", p.config.Name)
		}
		return strings.Contains(p.logged(t), reason)
	})
}

func TestFirstStartInAnyOrder(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	for _, order := range [][]int{{0, 1, 2}, {2, 0, 1}, {1, 2, 0}, {3, 1, 4, 0, 2}} {
		for _, root := range []bool{true, false} {
			t.Run(fmt.Sprint(order, " root=", root), func(t *testing.T) {
				m := newMembers(t, len(order))
				for n, i := range order {
					if !root {
						m[i].config.Root.CertFile = ""
					}
					m[i].captureLog(t)
					m[i].begin(t)
					if n < len(order)-1 {
						m[i].wantWaiting(t, "is unavailable")
					}
				}
				for _, p := range m {
					p.waitReady(t)
				}
				put(t, m[0].dial(t, nil), kvstore.Prefix+"a", []byte("1"))
				for _, p := range m {
					p.has(t, "a", "1")
				}
			})
		}
	}
}

// TestLateMemberJoins has a quorum form before the last member can reach it.
func TestLateMemberJoins(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	for _, root := range []bool{true, false} {
		t.Run(fmt.Sprint("root=", root), func(t *testing.T) {
			m := newMembers(t, 3)
			network := newPeerNet(t, m)
			if !root {
				m[2].config.Root.CertFile = ""
			}
			network.block(2, 0)
			network.block(2, 1)
			m[2].begin(t)
			startAll(t, m[:2])
			put(t, m[0].dial(t, nil), kvstore.Prefix+"a", []byte("1"))
			network.heal()
			m[2].waitReady(t)
			m[2].has(t, "a", "1")
		})
	}
}

func TestEmptyMemberWaitsWhileCutOff(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := newMembers(t, 3)
	network := newPeerNet(t, m)
	startAll(t, m)
	put(t, m[0].dial(t, nil), kvstore.Prefix+"a", []byte("1"))
	m[2].kill()
	m[2].wipe(t)
	network.block(2, 0)
	network.block(2, 1)
	m[2].captureLog(t)
	m[2].begin(t)
	m[2].wantWaiting(t, "is unavailable")
	network.heal()
	m[2].waitReady(t)
	m[2].has(t, "a", "1")
}

func TestEmptyMajorityFormsNoSecondStore(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := startMembers(t, 3)
	put(t, m[2].dial(t, nil), kvstore.Prefix+"a", []byte("1"))
	for _, p := range m {
		p.kill()
	}
	for _, p := range m[:2] {
		p.wipe(t)
		p.captureLog(t)
		p.begin(t)
	}
	for _, p := range m[:2] {
		p.wantWaiting(t, "is empty")
	}
	m[2].begin(t)
	for _, p := range m[:2] {
		p.wantWaiting(t, "has data")
	}
	// The documented recovery.
	m[2].kill()
	m[2].wipe(t)
	m[2].start(t)
	put(t, m[2].dial(t, nil), kvstore.Prefix+"a", []byte("2"))
	for _, p := range m[:2] {
		p.waitReady(t)
		p.has(t, "a", "2")
	}
}

// TestFirstStartResumes has one member bootstrap alone and restart.
func TestFirstStartResumes(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := newMembers(t, 3)
	network := newPeerNet(t, m)
	network.block(1, 0)
	network.block(2, 0)
	for _, p := range m {
		p.begin(t)
	}
	testenv.Eventually(t, "one member starts etcd", func() bool {
		conn, err := net.Dial("tcp", m[0].config.ListenHealth)
		return err == nil && conn.Close() == nil
	})
	for _, p := range m {
		p.kill()
	}
	network.heal()
	startAll(t, m)
	put(t, m[0].dial(t, nil), kvstore.Prefix+"a", []byte("1"))
	m[2].has(t, "a", "1")
}

// TestDivergedMemberDoesNotStart brings back data from before all members were
// wiped. Its cluster ID matches, so only the hash check can reject it.
func TestDivergedMemberDoesNotStart(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := startMembers(t, 3)
	put(t, m[2].dial(t, nil), kvstore.Prefix+"a", []byte("old"))
	m[2].signal(t, syscall.SIGTERM) // flushes the database
	must(t, m[2].cmd.Wait())
	old := m[2].config.DataDir
	m[2].config.DataDir = t.TempDir()
	for _, p := range m {
		p.kill()
		p.wipe(t)
	}
	startAll(t, m)
	for _, p := range m {
		put(t, p.dial(t, nil), kvstore.Prefix+"a", []byte("new"))
	}
	// A leader that remembers the member's longer log would make its Raft panic,
	// sometimes before the hash check.
	for _, p := range m {
		p.kill()
	}
	startAll(t, m[:2])
	for _, p := range m[:2] {
		p.has(t, "a", "new")
	}
	m[2].config.DataDir = old
	m[2].begin(t)
	if said, _ := m[2].stdout.ReadString('\n'); !strings.Contains(said, "differs from another member's") {
		t.Errorf("the diverged member printed %q", said)
	}
}
