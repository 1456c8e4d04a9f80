package etcd

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

// connTracker tracks whether etcd is reachable, which etcd cluster responds, and its
// latest revision. Every response and failure is recorded here.
type connTracker struct {
	endpointList func() string
	user         func() string // the client certificate's common name, for messages
	log          *slog.Logger
	// onRecovery is called, without locks held, after a reconnect or when etcd
	// was replaced.
	onRecovery func()

	mu            sync.Mutex
	connected     bool
	everConnected bool
	lostAt        time.Time
	last          time.Time
	err           string
	denied        bool // err is a denial of read access
	// wasDenied is true from a denial until the next linearizable read.
	wasDenied bool
	// allowed is closed and replaced when the denial ends.
	allowed chan struct{}
	// watches holds the watches that have something to report.
	watches    map[*watch]watchStatus
	reconnects int
	findings   []string // see Status
	disk       string   // the finding about etcd's disk
	degraded   string   // see Status
	members    int      // how many were inspected
	silent     int
	space      float64
	position   position
	// generation is closed and replaced when etcd may have been wiped, restored or replaced.
	generation chan struct{}
}

// watchStatus is a watch's contribution to Status.
type watchStatus struct {
	denied string // why etcd denies it access, or empty
	excess int    // keys omitted because of the quota
}

// position identifies an etcd cluster and a point in its history.
type position struct {
	clusterID uint64
	term      uint64
	revision  int64
	// generation distinguishes a wiped or restored etcd that kept its cluster ID.
	generation int
}

// behind reports whether an etcd at p has gone back from an earlier position.
func (p position) behind(earlier position) bool {
	return p.revision < earlier.revision || p.term < earlier.term
}

func newConnTracker(endpointList, user func() string, log *slog.Logger, onRecovery func()) *connTracker {
	return &connTracker{
		endpointList: endpointList, user: user, log: log, onRecovery: onRecovery,
		lostAt: time.Now(), err: "not reached yet",
		generation: make(chan struct{}), allowed: make(chan struct{}), watches: make(map[*watch]watchStatus),
	}
}

// lastPosition returns the latest known position. Read it before a request, and pass
// it to recordLinearizable.
func (c *connTracker) lastPosition() position {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.position
}

// currentGeneration returns a channel that is closed when etcd may have been
// wiped, restored or replaced.
func (c *connTracker) currentGeneration() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.generation
}

// recordResponse records the response to a request or watch.
func (c *connTracker) recordResponse(h *pb.ResponseHeader) {
	c.record(positionOf(h), nil)
}

// recordForwarded records events that came from a history. They may be older than
// the last health check, so they do not show that etcd is reachable.
func (c *connTracker) recordForwarded(h *pb.ResponseHeader) {
	if connected, _ := c.lastResponse(); connected {
		c.recordResponse(h)
	}
}

// lastResponse returns whether etcd is reachable, and the time of its last response.
func (c *connTracker) lastResponse() (connected bool, last time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.connected, c.last
}

func (c *connTracker) isLost() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.everConnected && !c.connected
}

func (c *connTracker) recordSpace(used float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.space = used
}

// recordLinearizable records the response to a linearizable read that began at
// position before. Such a read returns an earlier position only if etcd was wiped or
// restored from a backup. Both can keep the cluster ID, so comparing IDs is not
// enough.
func (c *connTracker) recordLinearizable(before position, h *pb.ResponseHeader) {
	c.record(positionOf(h), &before)
}

func positionOf(h *pb.ResponseHeader) position {
	return position{clusterID: h.GetClusterId(), term: h.GetRaftTerm(), revision: h.GetRevision()}
}

// record records a response. before is nil unless the request was a
// linearizable read.
func (c *connTracker) record(now position, before *position) {
	c.mu.Lock()
	linearizable := before != nil
	// A request that began in an earlier generation is no evidence about this one.
	wentBack := linearizable && before.generation == c.position.generation && now.behind(*before)
	proven := wentBack || now.clusterID != c.position.clusterID

	// A rebuilt etcd denies us until our user is restored. By then, its revision may have
	// passed the old one, so any denial may hide a rebuild.
	suspected := linearizable && c.wasDenied
	if suspected {
		c.wasDenied = false
	}

	now.generation = c.position.generation
	replaced := c.position.clusterID != 0 && (proven || suspected)
	if replaced {
		now.generation++
		close(c.generation)
		c.generation = make(chan struct{})
	}
	if replaced && proven {
		c.log.Warn("etcd was wiped, restored or replaced; relisting all keys",
			"endpoint", c.endpointList(), "revision", now.revision, "revisionBefore", c.position.revision)
	}
	if replaced || c.position.clusterID == 0 {
		c.position = now
	} else {
		c.position.revision = max(c.position.revision, now.revision)
		c.position.term = max(c.position.term, now.term)
	}
	// An etcd that denies reads may still respond to other requests.
	recovered := !c.connected && !(c.denied && !linearizable)
	if recovered {
		c.connected = true
		c.err = ""
		c.logConnected()
	}
	if c.denied && recovered {
		c.denied = false
		close(c.allowed)
		c.allowed = make(chan struct{})
	}
	c.everConnected = true
	c.last = time.Now()
	c.mu.Unlock()
	if recovered || replaced {
		c.onRecovery()
	}
}

func (c *connTracker) logConnected() {
	if !c.everConnected {
		c.log.Info("connected to etcd", "endpoint", c.endpointList())
		return
	}
	c.reconnects++
	c.log.Info("reconnected to etcd", "endpoint", c.endpointList(),
		"away", time.Since(c.lostAt).Round(time.Millisecond))
}

// recordFailure records that etcd was unreachable, timed out, or denied read access.
func (c *connTracker) recordFailure(err error) {
	why := protocol.PlainCause(err, probeTimeout)
	if denied(err) {
		why = c.explainDenial(kvstore.Prefix, why)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.err = c.endpointList() + ": " + why
	before := c.denied
	c.denied = denied(err)
	c.wasDenied = c.wasDenied || c.denied
	if !c.connected && before == c.denied {
		return
	}
	if c.connected {
		c.lostAt = time.Now()
	}
	c.connected = false
	c.log.Warn("lost the connection to etcd; using the last known state", "endpoint", c.endpointList(), "err", why)
}

// explainDenial names both possible causes, because etcd returns the same error for
// an unknown user and for a missing permission.
func (c *connTracker) explainDenial(prefix, cause string) string {
	return fmt.Sprintf("etcd has no user for our certificate %q, or denies it read access to %s: "+
		"if this is a peer's etcd, the peer has disconnected this cluster, or lost its data (%s)",
		c.user(), prefix, cause)
}

// recordWatchError records whether err means that a watch is denied access.
func (c *connTracker) recordWatchError(w *watch, err error) {
	why := ""
	if err != nil && denied(err) {
		why = c.endpointList() + ": " + c.explainDenial(w.prefix, protocol.PlainCause(err, probeTimeout))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setWatchStatus(w, watchStatus{why, c.watches[w].excess})
}

// recordExcess records how many keys a watch omits because of the quota.
func (c *connTracker) recordExcess(w *watch, excess int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setWatchStatus(w, watchStatus{c.watches[w].denied, excess})
}

// forget drops a watch that has ended.
func (c *connTracker) forget(w *watch) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.watches, w)
}

// setWatchStatus requires mu.
func (c *connTracker) setWatchStatus(w *watch, status watchStatus) {
	if status == (watchStatus{}) {
		delete(c.watches, w)
	} else {
		c.watches[w] = status
	}
}

// accessRestored returns a channel that is closed when a denial of read access ends.
func (c *connTracker) accessRestored() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.allowed
}

func (c *connTracker) isDenied() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.denied
}

func (c *connTracker) lastError() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// recordDisk records the finding about etcd's disk, which is empty if there is none.
func (c *connTracker) recordDisk(finding string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if finding != "" && c.disk == "" {
		c.log.Warn("etcd needs attention", "endpoint", c.endpointList(), "what", finding)
	}
	c.disk = finding
}

// recordInspection records the result of inspecting the members.
func (c *connTracker) recordInspection(findings []string, degraded string, members, silent int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, finding := range append(slices.Clip(findings), degraded) {
		if finding != "" && finding != c.degraded && !slices.Contains(c.findings, finding) {
			c.log.Warn("etcd needs attention", "what", finding)
		}
	}
	c.findings = findings
	c.degraded = degraded
	c.members = members
	c.silent = silent
}

// fillStatus sets the fields of s that describe the connection.
func (c *connTracker) fillStatus(s *kvstore.Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s.Connected = c.connected
	s.LastContact = c.last
	s.LastError = c.err
	s.Denied = c.denied
	for _, status := range c.watches {
		s.Excess += status.excess
		if status.denied != "" && s.Connected {
			s.LastError = status.denied
			s.Denied = true
		}
	}
	s.Findings = slices.Clone(c.findings)
	s.Degraded = c.degraded
	s.Members = c.members
	s.Silent = c.silent
	if c.disk != "" {
		s.Findings = append(s.Findings, c.disk)
	}
	s.Revision = c.position.revision
	s.Space = c.space
	s.Reconnects = c.reconnects
}
