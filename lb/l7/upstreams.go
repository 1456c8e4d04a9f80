package l7

import (
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/tcpreset"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/state"
)

// upstreams lists the connections to backends, so that those to a dead node can
// be reset whichever engine or pool has them. The engines then see the error of
// a backend that has crashed.
type upstreams struct {
	mu   sync.Mutex
	list []upstream
	// pruneAt is the length at which closed connections are removed. Engines need
	// the plain *net.TCPConn, so its Close cannot be intercepted.
	pruneAt int
}

type upstream struct {
	conn syscall.RawConn
	port *balance.Port
	node nodeName // as of the dial: the backend may be removed, and its IP reused
}

type nodeName struct{ cluster, node string }

// pruneSlack keeps a short list from being pruned for every connection.
const pruneSlack = 64

func (u *upstreams) add(conn *net.TCPConn, e *balance.Endpoint) {
	raw, err := conn.SyscallConn()
	target := e.Target()
	if err != nil || target.Node == "" {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.list) >= u.pruneAt {
		u.list = slices.DeleteFunc(u.list, upstream.closed)
		u.pruneAt = 2*len(u.list) + pruneSlack
	}
	u.list = append(u.list, upstream{raw, e.Port(), nodeName{target.Cluster, target.Node}})
}

func (u upstream) closed() bool { return u.conn.Control(func(uintptr) {}) != nil }

// reset aborts the connections whose service's timeout has passed, and returns
// their number for each outage.
func (u *upstreams) reset(outages []state.Outage) []int {
	index := make(map[nodeName]int, len(outages))
	for i, o := range outages {
		index[nodeName{o.Cluster, o.Node}] = i
	}
	u.mu.Lock()
	list := slices.Clone(u.list)
	u.mu.Unlock()
	counts := make([]int, len(outages))
	for _, c := range list {
		i, dead := index[c.node]
		if !dead {
			continue
		}
		if timeout := c.port.Route().Options.DeadTimeout; timeout > 0 && outages[i].Lasted >= timeout &&
			c.abortIfStalled(outages[i].Silence) {
			counts[i]++
		}
	}
	return counts
}

func (u upstream) abortIfStalled(silence time.Duration) (aborted bool) {
	_ = u.conn.Control(func(fd uintptr) { // It fails if the connection is closed.
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		aborted = err == nil && tcpreset.Stalled(info, silence) && tcpreset.Abort(int(fd)) == nil
	})
	return aborted
}
