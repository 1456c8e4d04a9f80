package server

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"causeway/internal/wait"
)

// The probes run here rather than in the agent, so that they continue while it is
// down, and because peers choose their targets.
const (
	probeInterval = time.Second
	// probeTimeout lets a lost SYN be retransmitted once.
	probeTimeout = 1500 * time.Millisecond
	// probeFailures in a row make a target fail, within 4 s. One success restores it.
	probeFailures = 2
	// maxProbes limits the targets. Further ones count as responding.
	maxProbes = 1024
)

// dialer connects to a target, and closes the connection.
type dialer func(ctx context.Context, target string) error

func dialTCP(ctx context.Context, target string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", target)
	if err == nil {
		_ = conn.Close()
	}
	return err
}

// probe keeps a probe running for each of the data's targets until ctx is done.
func probe(ctx context.Context, d *data, dial dialer, log *slog.Logger) {
	var probes sync.WaitGroup
	defer probes.Wait()
	running := map[string]context.CancelFunc{}
	for wait.Sleep(ctx, probeInterval) {
		targets := d.targets()
		for target, stop := range running {
			if !targets[target] {
				stop()
				delete(running, target)
			}
		}
		for target := range targets {
			if running[target] == nil && len(running) < maxProbes {
				ctx, stop := context.WithCancel(ctx)
				running[target] = stop
				probes.Go(func() { probeTarget(ctx, d, target, dial, log) })
			}
		}
	}
}

func probeTarget(ctx context.Context, d *data, target string, dial dialer, log *slog.Logger) {
	defer d.setFailing(target, false)
	for failures := 0; ; {
		started := time.Now()
		attempt, cancel := context.WithTimeout(ctx, probeTimeout)
		err := dial(attempt, target)
		cancel()
		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			if failures >= probeFailures {
				log.Info("a public address responds again", "target", target)
				d.setFailing(target, false)
			}
			failures = 0
		default:
			failures++
			if failures == probeFailures {
				log.Warn("a public address does not respond", "target", target, "error", err)
				d.setFailing(target, true)
			}
		}
		if !wait.Sleep(ctx, probeInterval-time.Since(started)) {
			return
		}
	}
}

// targets returns the HOST:PORT of everything to probe.
func (d *data) targets() map[string]bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if !d.settings.Probe {
		return nil
	}
	targets := map[string]bool{}
	for _, r := range d.records {
		for _, c := range r.Candidates {
			for _, target := range c.Targets() {
				targets[target] = true
			}
		}
	}
	return targets
}

func (d *data) setFailing(target string, failing bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !failing {
		delete(d.failing, target)
		return
	}
	if d.failing == nil {
		d.failing = map[string]bool{}
	}
	d.failing[target] = true
}
