package l7

import (
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/tcpreset"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/transport"
	"causeway/lb/l7/state"
)

// upstreams lists the connections to backends, so that those to a dead node or a
// standby can be reset whichever engine or pool has them. The engines then see the
// error of a backend that has crashed. It also returns their slots to the pool.
type upstreams struct {
	sockets *socketPool

	mu   sync.Mutex
	list []upstream
	// pruneAt is the length at which closed connections are removed. Engines need
	// the plain *net.TCPConn, so its Close cannot be intercepted.
	pruneAt int
	pruned  time.Time
}

type upstream struct {
	conn syscall.RawConn
	slot *socketSlot
	port *balance.Port // nil if the server is in no known cluster
	node nodeName      // as of the dial: the backend may be removed, and its IP reused
	// checksHealth is set for a health check's connection, which a standby keeps.
	checksHealth bool
}

type nodeName struct{ cluster, node string }

// pruneSlack keeps a short list from being pruned for every connection.
const pruneSlack = 64

// The minimum time between two prunings, per listed connection, when sockets are
// short and when they are reported.
const fullPruneDelay, reportPruneDelay = 500 * time.Nanosecond, 20 * time.Microsecond

// add lists a connection, and releases its slot once it is closed. e may be nil.
func (u *upstreams) add(conn net.Conn, e *balance.Endpoint, slot *socketSlot) {
	u.insert(conn, e, upstream{slot: slot})
}

// addHealthCheck is add for a connection that carries no client's requests.
func (u *upstreams) addHealthCheck(conn net.Conn, e *balance.Endpoint) {
	u.insert(conn, e, upstream{slot: new(socketSlot), checksHealth: true})
}

func (u *upstreams) insert(conn net.Conn, e *balance.Endpoint, added upstream) {
	added.conn = transport.SocketOf(conn).Raw
	if added.conn == nil {
		u.sockets.Release(added.slot)
		return
	}

	if e != nil {
		if target := e.Target(); target.Cluster != "" {
			added.port = e.Port()
			added.node = nodeName{target.Cluster, target.Node}
		}
	}

	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.list) >= u.pruneAt {
		u.prune()
	}
	u.list = append(u.list, added)
}

func (u *upstreams) pruneIfDue(delay time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Since(u.pruned) >= delay*time.Duration(len(u.list)) {
		u.prune()
	}
}

// prune needs u.mu.
func (u *upstreams) prune() {
	u.list = slices.DeleteFunc(u.list, func(c upstream) bool {
		closed := c.closed()
		if closed {
			u.sockets.Release(c.slot)
		}
		return closed
	})
	u.pruneAt = len(u.list) + len(u.list)/8 + pruneSlack
	u.pruned = time.Now()
}

func (u upstream) closed() bool { return u.conn.Control(func(uintptr) {}) != nil }

// reset aborts the connections whose service's timeout has passed, and returns
// their number for each outage.
func (u *upstreams) reset(outages []state.Outage) []int {
	index := make(map[nodeName]int, len(outages))
	for i, o := range outages {
		index[nodeName{o.Cluster, o.Node}] = i
	}

	counts := make([]int, len(outages))
	for _, c := range u.snapshot() {
		i, dead := index[c.node]
		if !dead || c.port == nil {
			continue
		}
		if timeout := c.port.Route().Options.DeadTimeout; timeout > 0 && outages[i].Lasted >= timeout &&
			c.abortIfStalled(outages[i].Silence) {
			counts[i]++
		}
	}
	return counts
}

// failBack aborts the connections to the clusters after the selected ones, and returns
// their number for each failback. It waits for the feed to select the same cluster, or a
// client's next request could go to the standby again.
func (u *upstreams) failBack(table *balance.Table, failbacks []state.Failback) []int {
	counts := make([]int, len(failbacks))
	index := map[lb.PortKey]int{}
	kept := make([][]string, len(failbacks))
	for i, f := range failbacks {
		port, ok := table.Port(f.Port)
		if !ok {
			continue
		}
		kept[i] = port.OrderUpTo(f.Cluster)
		if kept[i] == nil {
			counts[i] = state.NotSelected
			continue
		}
		index[f.Port] = i
	}

	for _, c := range u.snapshot() {
		if c.port == nil || c.checksHealth {
			continue
		}
		i, selected := index[c.port.Key()]
		if selected && !slices.Contains(kept[i], c.node.cluster) && c.abortIf(isOpen) {
			counts[i]++
		}
	}
	return counts
}

func isOpen(info *unix.TCPInfo) bool { return info.State != unix.BPF_TCP_CLOSE }

func (u *upstreams) snapshot() []upstream {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Clone(u.list)
}

func (u upstream) abortIfStalled(silence time.Duration) bool {
	return u.abortIf(func(info *unix.TCPInfo) bool { return tcpreset.Stalled(info, silence) })
}

func (u upstream) abortIf(due func(*unix.TCPInfo) bool) (aborted bool) {
	_ = u.conn.Control(func(fd uintptr) { // It fails if the connection is closed.
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		aborted = err == nil && due(info) && tcpreset.Abort(int(fd)) == nil
	})
	return aborted
}
