package datapath

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// question describes a connection to the rules; see bpf/lib/policy_rules.h.
type question = judgeQuestion

// openConnDir lets the view open the tables' extensions, also after the process has
// dropped root, and can no longer pass the directories above them.
func (v *PolicyView) openConnDir() (err error) {
	v.connDir, err = os.Open(filepath.Join(v.pinDir, connDir))
	if err != nil {
		return fmt.Errorf("open the connection tables: %w", err)
	}
	dir := fmt.Sprintf("/proc/self/fd/%d", v.connDir.Fd())
	v.conns.dir = dir
	v.conns.extensions = judgeMapConnMorePolicy
	v.detours.dir = dir
	v.detours.extensions = judgeMapConnMoreDetour
	return nil
}

// eachConnection visits the connections of pods with a policy that have not ended,
// whether direct or proxied. It may visit one more than once.
func (v *PolicyView) eachConnection(visit func(question)) (err error) {
	now := uptime()
	for key, c := range v.conns.scan(&err) {
		if !hasEnded(c, key.Tuple.Protocol, now-time.Duration(c.Allowed)) {
			visit(c.Question)
		}
	}
	for key, d := range v.detours.scan(&err) {
		if d.Answers != 0 && !hasEnded(d.Connection, key.Tuple.Protocol, now-time.Duration(d.Seen)) {
			visit(d.Connection.Question)
		}
	}
	return err
}

// hasEnded follows connection_phase in bpf/lib/policy_table.h, for entries that no
// sweep has removed yet.
func hasEnded(c judgeConnection, protocol uint8, idle time.Duration) bool {
	switch {
	case protocol != unix.IPPROTO_TCP:
		return idle >= 180*time.Second
	case (c.Closed[0]|c.Closed[1])&tcpRST != 0 || c.Closed[0]&c.Closed[1] != 0:
		return true
	}
	return c.Opening != 0 && idle >= time.Minute
}
