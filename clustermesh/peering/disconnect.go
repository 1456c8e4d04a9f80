package peering

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/internal/intent"
	"causeway/internal/validate"
	"causeway/internal/wait/rtt"
)

const (
	// notifyTimeout is how long a nearby peer has to acknowledge a disconnect. One with node
	// credentials has twice as long.
	notifyTimeout = 400 * time.Millisecond
	// cleanupTimeout limits the wait for this node to remove a peer's state. Removal
	// continues in the background after a timeout. It must be long enough for a
	// busy node, or a successful disconnect would be reported as failed.
	cleanupTimeout = 5 * time.Second
)

// Disconnected is the result of Disconnect.
type Disconnected struct {
	Cluster string `json:"cluster"`
	// Known is false if there was no such peer, in which case nothing changed.
	Known bool `json:"known"`
	// Told is true if the peer acknowledged the disconnect. Otherwise Reason
	// explains why, and the peer finds out on its next request.
	Told   bool   `json:"told"`
	Reason string `json:"reason,omitempty"`
}

// disconnector ends connections at this cluster's request.
type disconnector struct {
	*Config
	node      nodeAccess
	records   *peerstore.Store
	client    *peerclient.Client
	decisions *Decisions
	// notifyTimeout equals the constant, except in tests.
	notifyTimeout time.Duration
}

func (d *disconnector) disconnect(ctx context.Context, name string, force bool) (Disconnected, error) {
	done := Disconnected{Cluster: name}
	if err := validate.Name("cluster", name); err != nil {
		return done, err
	}
	p, found, err := d.records.Get(ctx, name)
	if err != nil {
		return done, fmt.Errorf("disconnect %s: the local etcd is required, so nothing was changed: %w", name, err)
	}
	if !found {
		done.Known, err = d.removeLost(ctx, name)
		return done, err
	}
	done.Known = true
	notified := make(chan error, 1)
	go func() { notified <- d.notify(ctx, p.Peer, force) }()
	reason := sync.OnceValue(func() error { return <-notified })
	if p.ByTransit() {
		_ = reason() // the record keeps up the link that the call needs
	}
	_, err = d.remove(ctx, name)
	if reason := reason(); reason == nil {
		done.Told = true
	} else {
		done.Reason = reason.Error()
	}
	if err != nil {
		return done, err
	}
	d.Log.Info("Disconnected", "cluster", name, "told", done.Told)
	if d.Forgotten == nil {
		return done, nil
	}
	cleanup, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	if err := d.Forgotten(cleanup, name); err != nil {
		return done, fmt.Errorf("peer %s is disconnected, but this node has not finished cleaning up: %w", name, err)
	}
	return done, nil
}

// remove records the disconnect, which revokes the peer's user and deletes its record.
// It also ends a connection whose record etcd has lost.
func (d *disconnector) remove(ctx context.Context, name string) (known bool, err error) {
	err = d.records.Decide(ctx, name, func(s *peerstore.State) error {
		known = s.Record != nil || s.Lost || s.Link.Value.State == intent.Ended
		if known {
			s.Disconnect(d.Now())
		}
		return nil
	}, peerstore.EndOfNewStore...)
	if err != nil {
		return known, fmt.Errorf("disconnect %s: the peer record remains, try again: %w", name, err)
	}
	return known, nil
}

// removeLost is remove for a peer without a record. etcd may have just lost all trace of a
// connection that nodes are about to write back.
func (d *disconnector) removeLost(ctx context.Context, name string) (known bool, err error) {
	known, err = d.remove(ctx, name)
	if known || err != nil {
		return known, err
	}

	// A node that does not respond in time has the same effect as one that is down.
	asking, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	missed, _ := d.decisions.missedIntents(asking)

	for _, i := range append(missed, d.decisions.memory.All()...) {
		if i.Peer != name || i.Link.Value.State != intent.Active {
			continue
		}
		if _, err := d.decisions.role.restoreIntent(ctx, i); err != nil {
			return false, fmt.Errorf("disconnect %s: etcd has lost the connection, try again: %w", name, err)
		}
		known = true
	}
	if !known {
		return false, nil
	}
	return d.remove(ctx, name)
}

// collectTimeout limits how long the disconnect of an unknown peer waits for other nodes.
const collectTimeout = 2 * time.Second

func (d *disconnector) notify(ctx context.Context, p records.Peer, force bool) error {
	if force {
		return errors.New("notification was skipped")
	}
	if p.State == records.Left {
		return nil // the peer disconnected first
	}
	timeout := d.notifyTimeout
	if p.Restricted { // the call takes a second hop, to the peer's CA holder
		timeout *= 2
	}
	if p.ByTransit() { // the call passes through each cluster's transit nodes
		timeout *= 2
	}
	ctx, cancel := context.WithTimeout(ctx, rtt.Timeout(timeout, d.rttTo(ctx, p.Name()), rtt.Request))
	defer cancel()
	return d.client.SendLeave(ctx, p, false)
}

// rttTo returns the current RTT to a peer. A CA holder has no probes, and may not
// have contacted the peer for an hour, so it also asks an agent.
func (d *disconnector) rttTo(ctx context.Context, peer string) time.Duration {
	measured := d.client.Network.RTT(peer)
	if d.ProbedRTT != nil {
		return measured
	}
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout/2)
	defer cancel()
	r, _ := d.node.report(ctx, peer) // empty on failure
	return max(measured, r.RTT)
}
