package etcd

import (
	"os"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

// has fails unless a client reads the value of a key through a member.
func (p *process) has(t *testing.T, key, want string) {
	t.Helper()
	if got, err := p.dialAs(t, "agent").Get(t.Context(), kvstore.Prefix+key); err != nil || string(got.Value) != want {
		t.Errorf("%s at %s: %q, %v, want %q", key, p.config.Name, got.Value, err, want)
	}
}

// A member that lost its volume rejoins by itself, repeatedly, and etcd then
// survives the loss of another member.
func TestMemberWithoutItsData(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	ctx := t.Context()
	m := startMembers(t, 3)
	must(t, m[0].access(t).Prepare(ctx, "agent"))
	for _, value := range []string{"1", "2"} {
		m[2].kill()
		m[2].wipe(t)
		agent := m[0].dialAs(t, "agent")
		testenv.Eventually(t, "a write without the member", func() bool {
			return agent.Put(ctx, kvstore.Prefix+"a", []byte(value)) == nil
		})
		m[2].start(t)
		m[2].has(t, "a", value)
	}
	m[0].kill()
	agent := m[2].dialAs(t, "agent")
	testenv.Eventually(t, "a write without another member", func() bool {
		return agent.Put(ctx, kvstore.Prefix+"a", []byte("3")) == nil
	})
	m[1].has(t, "a", "3")
}

// Without a quorum, a member that lost its data changes nothing.
func TestMemberWaitsForTheMajority(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	ctx := t.Context()
	m := startMembers(t, 3)
	must(t, m[0].access(t).Prepare(ctx, "agent"))
	must(t, m[0].dialAs(t, "agent").Put(ctx, kvstore.Prefix+"a", []byte("1")))
	root := m[0].dialAs(t, protocol.RootUser).(*etcd).client
	m[1].kill()
	m[2].kill()
	m[2].wipe(t)
	if all, err := ReplaceMember(ctx, root, "https://"+m[2].config.Members.ListenPeer, false); err == nil {
		t.Errorf("one member of three has agreed to %v", all)
	}
	m[2].begin(t)
	m[1].start(t)
	m[2].waitReady(t)
	m[2].has(t, "a", "1")
}

// A running member is not replaced by a second process with the wrong data
// directory.
func TestMemberThatRuns(t *testing.T) {
	t.Parallel()
	m := startMembers(t, 3)
	second := *m[2]
	second.config.DataDir = t.TempDir()
	second.begin(t)
	defer second.kill()
	line, _ := second.stdout.ReadString('\n')
	if !strings.Contains(line, "already running at") || !strings.Contains(line, "--data-dir") {
		t.Errorf("a second one says %q", line)
	}
	must(t, m[2].dial(t, nil).Put(t.Context(), kvstore.Prefix+"a", nil))
}

// Data that was only unavailable, such as on an unmounted disk, is reported as
// obsolete once its member was replaced.
func TestMemberWhoseDataIsBack(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := startMembers(t, 3)
	away := m[2].config.DataDir + ".away"
	m[2].kill()
	must(t, os.Rename(m[2].config.DataDir, away))
	m[2].start(t)
	m[2].kill()
	m[2].wipe(t)
	must(t, os.Rename(away, m[2].config.DataDir))
	m[2].begin(t)
	line, _ := m[2].stdout.ReadString('\n')
	if line == "ready\n" { // until it hears from the others
		line, _ = m[2].stdout.ReadString('\n')
	}
	if !strings.Contains(line, "empty the directory") {
		t.Errorf("it says %q", line)
	}
	m[2].kill()
	m[2].wipe(t)
	m[2].start(t)
}
