package relay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"causeway/tunnel/transit"
)

// Run is a node's transit process. It follows the configuration in dir until
// that is removed or ctx is done, and reports its status on the directory's
// socket.
func Run(ctx context.Context, dir string, log *slog.Logger) error {
	lock, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("lock %s: %w; another transit process is running", dir, err)
	}
	if err := os.Remove(transit.Socket(dir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	listener, err := net.Listen("unix", transit.Socket(dir))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := &process{log: log}
	var reporters sync.WaitGroup
	reporters.Go(func() {
		for {
			conn, err := listener.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			} else if err != nil {
				time.Sleep(tick)
				continue
			}
			reporters.Go(func() { p.report(ctx, conn) })
		}
	})
	followConfig(ctx, dir, log, func(cfg *transit.Config) error {
		if cfg == nil {
			cancel()
		}
		return p.configure(cfg)
	})
	err = errors.Join(p.configure(nil), listener.Close())
	reporters.Wait()
	return err
}

type process struct {
	log   *slog.Logger
	drops drops

	// Only configure changes these, under mu.
	mu        sync.Mutex
	config    *transit.Config
	forwarder *forwarder
	hub       *hub
	failure   error
}

// configure starts, updates and stops the parts that cfg calls for. If one
// fails, the others still work.
func (p *process) configure(cfg *transit.Config) (err error) {
	f, h := p.forwarder, p.hub
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.config, p.forwarder, p.hub, p.failure = cfg, f, h, err
	}()
	restart := cfg == nil || f != nil && f.self != cfg.Self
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
		if f, err = newForwarder(cfg.Self, &p.drops); err != nil {
			return err
		}
	}
	if h == nil && cfg.IsRelay() {
		h, err = newHub(cfg.Self, f.edge, &p.drops, p.log)
	}
	if h != nil {
		err = h.configure(cfg)
	}
	return errors.Join(err, f.configure(cfg))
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
		if now.Sub(at) < transit.ReportInterval && slices.EqualFunc(last, p.status(false).Peers, func(a, b transit.PeerStatus) bool {
			return a.Cluster == b.Cluster && a.Transport == b.Transport && slices.Equal(a.Via, b.Via)
		}) {
			return
		}
		status := p.status(true)
		last, at = status.Peers, now
		if encoder.Encode(status) != nil {
			cancel()
		}
	})
}
