package relay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/privileged"
)

// run is the process once it has the files of claim, which it closes.
func run(ctx context.Context, dir string, files []*os.File, log *slog.Logger) error {
	defer closeAll(files)
	if len(files) != claimedFiles {
		return fmt.Errorf("the process inherited %d files instead of %d", len(files), claimedFiles)
	}
	// The agent expects this socket to listen once the other does.
	helpers, err := listenUnix(files[privilegedFile])
	if err != nil {
		return err
	}
	readers, err := listenUnix(files[statusFile])
	if err != nil {
		return errors.Join(err, helpers.Close())
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := &process{log: log, agent: privileged.NewAgent()}
	var tasks sync.WaitGroup
	tasks.Go(func() {
		acceptAll(helpers, func(conn net.Conn) { tasks.Go(func() { p.agent.Run(ctx, conn.(*net.UnixConn)) }) })
	})
	tasks.Go(func() { acceptAll(readers, func(conn net.Conn) { tasks.Go(func() { p.report(ctx, conn) }) }) })
	followConfig(ctx, dir, log, func(cfg *transit.Config) error {
		if cfg == nil {
			cancel()
		}
		return p.configure(cfg)
	}, p.fail)
	err = errors.Join(p.configure(nil), readers.Close(), helpers.Close())
	tasks.Wait()
	return err
}

// acceptAll calls handle for each connection until the listener is closed.
func acceptAll(listener net.Listener, handle func(net.Conn)) {
	for {
		switch conn, err := listener.Accept(); {
		case err == nil:
			handle(conn)
		case errors.Is(err, net.ErrClosed):
			return
		default: // Probably out of file descriptors, for now.
			time.Sleep(tick)
		}
	}
}

type process struct {
	log   *slog.Logger
	agent *privileged.Agent
	drops drops

	// Only configure and fail change these, under mu.
	mu        sync.Mutex
	config    *transit.Config
	forwarder *forwarder
	hub       *hub
	failure   error
}

// configure starts, updates and stops the parts that cfg calls for. If one
// fails, the others still work.
func (p *process) configure(cfg *transit.Config) (err error) {
	f := p.forwarder
	h := p.hub
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.config = cfg
		p.forwarder = f
		p.hub = h
		p.failure = err
	}()
	restart := cfg == nil || (f != nil && f.self != cfg.Self)
	if h != nil && (restart || !cfg.IsRelay()) {
		h.close()
		h = nil
	}
	if f != nil && restart {
		f.close()
		f = nil
	}
	if cfg == nil {
		return nil
	}
	if f == nil {
		if f, err = newForwarder(cfg.Self, p.agent, &p.drops); err != nil {
			return err
		}
	}
	if h == nil && cfg.IsRelay() {
		h, err = newHub(cfg.Self, f.edge, p.agent, &p.drops, p.log)
	}
	if h != nil {
		err = h.configure(cfg)
	}
	return errors.Join(err, f.configure(cfg))
}

// fail reports that the configuration is unreadable, and may be outdated.
func (p *process) fail(err error) {
	if errors.Is(err, os.ErrPermission) {
		err = fmt.Errorf("%w; the agent needs CAP_CHOWN to share it with group %d", err, transit.UID)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failure = fmt.Errorf("the transit process cannot read its configuration: %w", err)
}

// status leaves out the links unless detailed is true.
func (p *process) status(detailed bool) transit.Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	status := transit.Status{Running: p.forwarder != nil, Relay: p.hub != nil}
	if p.failure != nil {
		status.Error = p.failure.Error()
	}
	if p.forwarder != nil {
		status.Relays, status.Peers = p.forwarder.status(p.config.Peers)
	}
	if !detailed {
		return status
	}
	status.Drops = p.drops.status()
	if p.hub == nil {
		return status
	}
	if p.hub.exposed.Load() {
		status.Listen = fmt.Sprint(":", p.config.Port)
	}
	for i := range status.Peers {
		if peer := p.hub.tables.Load().peer(status.Peers[i].Cluster); peer != nil {
			peer.describe(&status.Peers[i])
		}
	}
	return status
}

// report sends the status regularly, and as soon as a peer's path changes.
func (p *process) report(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var last []transit.PeerStatus
	var at time.Time
	encoder := json.NewEncoder(conn)
	everyTick(ctx, func(now time.Time) {
		if now.Sub(at) < transit.ReportInterval &&
			slices.EqualFunc(last, p.status(false).Peers, func(a, b transit.PeerStatus) bool {
				return a.Cluster == b.Cluster && a.Transport == b.Transport && slices.Equal(a.Via, b.Via)
			}) {
			return
		}
		status := p.status(true)
		last = status.Peers
		at = now
		if encoder.Encode(status) != nil {
			cancel()
		}
	})
}
