// Package server is the authoritative DNS server of global DNS. It runs in an
// unprivileged process, because it faces the internet, and answers from the last
// update that an agent sent, so it needs neither the agent nor etcd.
//
// It must never forward a query, or send more than its rate limit allows.
package server

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/wait"
	"causeway/lb/globaldns"
)

// Sockets are the server's listeners.
type Sockets struct {
	UDP *net.UDPConn
	TCP net.Listener
	// Control is the Unix socket for the agent.
	Control net.Listener
}

func (s Sockets) close() {
	_ = s.UDP.Close()
	_ = s.TCP.Close()
	_ = s.Control.Close()
}

// server is the state of one [Serve].
type server struct {
	log     *slog.Logger
	data    data
	limiter *limiter

	mu sync.Mutex
	// counts has only the counters of a status.
	counts globaldns.Status
}

func newServer(log *slog.Logger) *server {
	return &server{
		log: log, limiter: newLimiter(time.Now()),
		counts: globaldns.Status{Responses: map[string]uint64{}, Answers: map[string]uint64{}},
	}
}

// Serve answers queries until ctx is done, and closes the sockets. Until the first
// update it responds with SERVFAIL, so that resolvers try another cluster.
func Serve(ctx context.Context, sockets Sockets, log *slog.Logger) error {
	defer sockets.close()
	if err := reportDestinations(sockets.UDP); err != nil {
		return err
	}
	s := newServer(log)
	tasks, ctx := errgroup.WithContext(ctx)
	defer context.AfterFunc(ctx, sockets.close)()
	for range udpReaders {
		tasks.Go(func() error { return s.serveUDP(ctx, sockets.UDP) })
	}
	var connections connectionLimit
	tasks.Go(func() error {
		return accept(ctx, sockets.TCP, func(conn net.Conn) { s.serveTCP(conn, &connections) })
	})
	tasks.Go(func() error { return accept(ctx, sockets.Control, s.serveAgent) })
	tasks.Go(func() error {
		probe(ctx, &s.data, dialTCP, log)
		return nil
	})
	return tasks.Wait()
}

// retryDelay follows a failure that may pass, such as a lack of file descriptors.
const retryDelay = 50 * time.Millisecond

// accept serves each connection until it ends or ctx is done, and closes it.
func accept(ctx context.Context, listener net.Listener, serve func(net.Conn)) error {
	var serving sync.WaitGroup
	defer serving.Wait()
	for {
		conn, err := listener.Accept()
		if err != nil {
			if !wait.Sleep(ctx, retryDelay) {
				return nil
			}
			continue
		}
		serving.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
			serve(conn)
		})
	}
}

// serveAgent applies an agent's updates, and sends it statuses.
func (s *server) serveAgent(conn net.Conn) {
	ctx, stop := context.WithCancel(context.Background())
	var reporting sync.WaitGroup
	defer func() {
		stop()
		_ = conn.Close()
		reporting.Wait()
	}()
	reporting.Go(func() {
		for out := json.NewEncoder(conn); out.Encode(s.status()) == nil && wait.Sleep(ctx, globaldns.StatusInterval); {
		}
	})
	for in := json.NewDecoder(conn); ; {
		var update globaldns.Update
		if err := in.Decode(&update); err != nil {
			if _, network := errors.AsType[*net.OpError](err); !network && err != io.EOF {
				s.log.Warn("an update from the agent is ignored", "error", err)
			}
			return
		}
		s.data.apply(update)
	}
}

// count updates the counters.
func (s *server) count(update func(*globaldns.Status)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	update(&s.counts)
}

func (s *server) status() globaldns.Status {
	s.mu.Lock()
	status := s.counts
	status.Responses = maps.Clone(status.Responses)
	status.Answers = maps.Clone(status.Answers)
	s.mu.Unlock()

	s.data.mu.RLock()
	defer s.data.mu.RUnlock()
	status.Fed = s.data.fed
	status.Failing = slices.Sorted(maps.Keys(s.data.failing))
	status.Empty = s.data.fed && len(s.data.records) == 0
	for cluster, state := range s.data.settings.Clusters {
		if state.Alive {
			status.Alive = append(status.Alive, cluster)
		}
	}
	return status
}
