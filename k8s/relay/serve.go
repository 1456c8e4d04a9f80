package relay

import (
	"context"
	"errors"
	"hash/fnv"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"causeway/identity"
)

const (
	// unanswered labels the objects that no agent has accepted. Agents watch
	// only these, or each would receive the traffic of every connection.
	unanswered = Group + "/unanswered"
	// maxConnections limits an agent's connections per kind, so that readers cannot
	// lock operators out.
	maxConnections = 32
	// rankDelay is how long an agent waits for each agent that ranks before it.
	rankDelay = time.Second
	// sweepInterval is the interval between scans for objects that both ends have
	// abandoned.
	sweepInterval = 3 * time.Minute
	// abandonAfter is when an unanswered object is deleted: its client has given up.
	abandonAfter = acceptTimeout + 5*time.Second
)

// Server accepts relayed connections for one agent or controller replica.
type Server struct {
	node   string
	alive  func() []string
	log    *slog.Logger
	client rest.Interface

	listeners map[Kind]*listener

	mu      sync.Mutex
	pending map[types.UID]context.CancelFunc // pending objects that this agent may accept
}

// NewServer returns the relay server for a node's agent. alive lists the
// cluster's nodes whose agents may respond, including this one.
func NewServer(cfg *rest.Config, node string, alive func() []string, log *slog.Logger) (*Server, error) {
	return newServer(cfg, node, alive, log, Queries, Commands)
}

// NewControllerServer returns the server of ControllerCommands for one replica.
// The first replica to accept a connection serves it.
func NewControllerServer(cfg *rest.Config, replica string, log *slog.Logger) (*Server, error) {
	return newServer(cfg, replica, func() []string { return nil }, log, ControllerCommands)
}

func newServer(cfg *rest.Config, node string, alive func() []string, log *slog.Logger, kinds ...Kind) (*Server, error) {
	client, err := clientOf(cfg)
	if err != nil {
		return nil, err
	}
	s := &Server{
		node: node, alive: alive, log: log, client: client, listeners: map[Kind]*listener{},
		pending: map[types.UID]context.CancelFunc{},
	}
	for _, kind := range kinds {
		s.listeners[kind] = &listener{conns: make(chan net.Conn), ended: make(chan struct{})}
	}
	return s, nil
}

// Listener returns the listener for connections of a kind that the server serves.
func (s *Server) Listener(kind Kind) net.Listener { return s.listeners[kind] }

// Run accepts connections until ctx is done.
func (s *Server) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	for kind := range s.listeners {
		running.Go(func() {
			follow(ctx, unansweredWatch(s.client, kind, s.listeners[kind].installed.Store),
				func(o *session) { s.handlePending(ctx, &running, kind, o) }, s.cancelPending)
		})
	}
	sweep := time.NewTicker(sweepInterval)
	defer sweep.Stop()
	left := map[types.UID]string{}
	for {
		select {
		case <-ctx.Done():
			for _, l := range s.listeners {
				l.Close()
			}
			return nil
		case <-sweep.C:
			left = s.sweep(ctx, left)
		}
	}
}

// handlePending handles each version of an unanswered object.
func (s *Server) handlePending(ctx context.Context, running *sync.WaitGroup, kind Kind, o *session) {
	s.cancelPending(o) // This version supersedes the last.
	if o.Status.Node != "" {
		return
	}
	turn := time.Duration(s.rank(o)) * rankDelay
	s.mu.Lock()
	defer s.mu.Unlock()
	waiting, cancel := context.WithCancel(ctx)
	s.pending[o.UID] = cancel
	running.Go(func() {
		abandoned := time.After(abandonAfter + turn)
		var accept <-chan time.Time
		switch identity.NodeLabel(o.Spec.Node) {
		case s.node:
			accept = time.After(0)
		case "":
			accept = time.After(turn)
		}
		for waiting.Err() == nil {
			select {
			case <-waiting.Done():
			case <-abandoned:
				remove(ctx, s.client, kind, o, &o.ResourceVersion)
				return
			case <-accept:
				if err := s.accept(ctx, kind, o); err != nil && ctx.Err() == nil {
					s.log.Debug("relayed connection ended", "object", o.Name, "error", err)
				}
			}
		}
	})
}

// cancelPending stops waiting to accept an object. An accepted connection
// continues.
func (s *Server) cancelPending(o *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if cancel := s.pending[o.UID]; cancel != nil {
		cancel()
		delete(s.pending, o.UID)
	}
}

// rank returns this agent's rank for an object. All agents compute the same
// order, so they need no coordination.
func (s *Server) rank(o *session) int {
	weight := func(node string) uint64 {
		h := fnv.New64a()
		_, _ = h.Write([]byte(string(o.UID) + "/" + node))
		return h.Sum64()
	}
	own := weight(s.node)
	before := 0
	for _, node := range s.alive() {
		if w := weight(node); w < own {
			before++
		}
	}
	return before
}

// accept accepts and serves a connection, unless another agent was faster.
func (s *Server) accept(ctx context.Context, kind Kind, o *session) error {
	listener := s.listeners[kind]
	defer listener.served.Add(-1)
	if listener.served.Add(1) > maxConnections {
		return errors.New("too many connections to this agent")
	}
	keys, err := newKeys(false)
	if err != nil {
		return err
	}
	if err := keys.deriveShared(o.Spec.Key); err != nil {
		return err
	}
	own := half{Node: s.node, Key: keys.public[:]}
	taken := *o
	taken.Status = own
	// This fails with a conflict if the object has changed.
	if err := s.client.Put().Resource(string(kind)).Name(o.Name).SubResource("status").Body(taken.marshal(kind)).
		SetHeader("Content-Type", runtime.ContentTypeJSON).Do(ctx).Error(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer remove(ctx, s.client, kind, o, nil)
	cost := newBudget(kind)
	cost.charge(o)
	e := &end{
		keys: keys, ownHalf: own, maxPart: cost.maxPart(),
		put: cost.throttle(func(ctx context.Context, h half, keepData bool) error {
			return s.client.Patch(types.MergePatchType).Resource(string(kind)).Name(o.Name).SubResource("status").
				Body(o.patch("status", h, keepData)).Do(ctx).Error()
		}),
	}
	e.peerHalf, e.deleted = followPeer(ctx, s.client, kind, o, cost, func(o *session) half { return o.Spec })
	near, far := net.Pipe()
	if !listener.deliver(ctx, near) {
		return nil
	}
	err = e.relay(ctx, far)
	if o.inSlot() {
		// Hold the slot until its budget has refilled, or reconnecting would
		// bypass the rate limit.
		cost.wait(ctx, cost.bucket.Burst())
	}
	return err
}

// sweep deletes the objects that are unchanged since the previous sweep, whose
// result is left. Only one agent sweeps.
func (s *Server) sweep(ctx context.Context, left map[types.UID]string) map[types.UID]string {
	now := map[types.UID]string{}
	if nodes := s.alive(); len(nodes) > 0 && slices.Min(nodes) != s.node {
		return now
	}
	for kind := range s.listeners {
		if !s.listeners[kind].installed.Load() {
			continue
		}
		var all sessionList
		if err := s.client.Get().Resource(string(kind)).Do(ctx).Into(&all); err != nil {
			s.log.Debug("failed to list stale connection objects", "error", err)
			continue
		}
		for _, o := range all.Items {
			now[o.UID] = o.ResourceVersion
			if left[o.UID] == o.ResourceVersion {
				remove(ctx, s.client, kind, &o, &o.ResourceVersion)
			}
		}
	}
	return now
}

// listener delivers accepted connections.
type listener struct {
	conns chan net.Conn
	ended chan struct{}
	once  sync.Once

	served    atomic.Int32 // open connections
	installed atomic.Bool  // whether the kind's CRD exists
}

func (l *listener) deliver(ctx context.Context, c net.Conn) bool {
	select {
	case l.conns <- c:
		return true
	case <-l.ended:
	case <-ctx.Done():
	}
	c.Close()
	return false
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.ended:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.once.Do(func() { close(l.ended) })
	return nil
}

func (l *listener) Addr() net.Addr { return &net.UnixAddr{Name: "API server", Net: "unix"} }
