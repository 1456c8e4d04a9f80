package etcd

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

// rawClient returns an etcd client of one member.
func (p *process) rawClient(t *testing.T, user string) *clientv3.Client {
	return p.dialAs(t, user).(*etcd).client
}

// fillUp writes to a number of keys in turn until etcd reports that it is full.
func fillUp(t *testing.T, s kvstore.Store, keys int) {
	t.Helper()
	// The limit is in bytes, because the time depends on the machine's load.
	const size, limit = 256 << 10, 1 << 30
	value := make([]byte, size)
	full := false
	for i := 0; !full; i++ {
		if i*size > limit {
			t.Fatalf("etcd is not full after %d MiB", limit>>20)
		}
		testenv.Succeeds(t, "a write", func() error {
			err := s.Put(t.Context(), fmt.Sprint(kvstore.Prefix, "fill/", i%keys), value)
			full = errors.Is(err, rpctypes.ErrNoSpace)
			if full {
				return nil
			}
			return err
		})
	}
}

func waitWritable(t *testing.T, s kvstore.Store) {
	t.Helper()
	testenv.Within(t, 3*time.Minute, "etcd accepts writes", func() bool {
		return s.Put(t.Context(), kvstore.Prefix+"probe", nil) == nil
	})
}

func TestFullStoreRecovers(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := newMembers(t, 3)
	for _, p := range m {
		p.config.QuotaBytes = 8 << 20
	}
	startAll(t, m)
	must(t, m[0].access(t).Prepare(t.Context(), "agent"))
	agent := m[0].dialAs(t, "agent")
	put(t, agent, kvstore.Prefix+"a", []byte("1"))

	fillUp(t, agent, 1) // with history
	waitWritable(t, agent)

	fillUp(t, agent, 1000) // with live keys, which only the user can delete
	_, err := m[1].rawClient(t, "agent").Delete(t.Context(), kvstore.Prefix+"fill/", clientv3.WithPrefix())
	must(t, err)
	waitWritable(t, agent)

	fillUp(t, agent, 1)
	m[0].kill() // before it can disarm its alarm
	waitWritable(t, m[1].dialAs(t, "agent"))
	m[1].has(t, "a", "1")
}

// TestQuotaShrinks starts on a database file that exceeds the quota, as after
// an upgrade from a release with a fixed one.
func TestQuotaShrinks(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	p := startProcess(t)
	restart := func(quota int64) kvstore.Store {
		p.kill()
		p.config.QuotaBytes = quota
		p.start(t)
		return p.dial(t, nil)
	}
	s := p.dial(t, nil)
	put(t, s, kvstore.Prefix+"a", []byte("1"))
	for i := range 64 { // 4 MiB of live data and 12 MiB of history
		put(t, s, fmt.Sprint(kvstore.Prefix, "fill/", i%16), make([]byte, 256<<10))
	}
	waitWritable(t, restart(8<<20))

	fillUp(t, restart(2<<20), 1)
	p.has(t, "a", "1")
	waitWritable(t, restart(16<<20))
}

// TestBurstsFitTheVolume writes more than the volume holds, with the default quota.
func TestBurstsFitTheVolume(t *testing.T) {
	testenv.Release(t, testenv.Store)
	testenv.Root(t)
	t.Parallel()
	p := startProcess(t)
	p.kill()
	must(t, unix.Mount("tmpfs", p.config.DataDir, "tmpfs", 0, "size=400m"))
	t.Cleanup(func() { p.kill(); _ = unix.Unmount(p.config.DataDir, unix.MNT_DETACH) })
	p.start(t)
	s := p.dial(t, nil)
	for range 4 {
		fillUp(t, s, 10)
		waitWritable(t, s)
	}
}

// TestCorruptMemberIsReplaced follows the advice that status gives.
func TestCorruptMemberIsReplaced(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	ctx := t.Context()
	m := startMembers(t, 3)
	root := m[2].rawClient(t, protocol.RootUser)
	resp, err := root.Put(ctx, kvstore.Prefix+"a", "1")
	must(t, err)
	_, err = pb.NewMaintenanceClient(root.ActiveConnection()).Alarm(ctx,
		&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: resp.Header.MemberId, Alarm: pb.AlarmType_CORRUPT})
	must(t, err)
	s := m[2].dial(t, func(c *Config) { c.Inspect = true })
	testenv.Eventually(t, "status names the member", func() bool {
		return strings.Contains(fmt.Sprint(s.Status().Findings), m[2].config.ListenClient+", empty its data directory")
	})
	m[2].kill()
	m[2].wipe(t)
	m[2].start(t)
	waitWritable(t, m[2].dial(t, nil))
	m[2].has(t, "a", "1")
}
