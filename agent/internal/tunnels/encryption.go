// Package tunnels selects the tunnel mode and key used to reach each node.
//
// It owns the tunnel table and the lifecycle of this node's keys, and reads the
// node and liveness tables. It must not depend on the source of a node's row.
package tunnels

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/tunnel/wireguard"
)

// WireGuard is the subset of tunnel.WireGuard that the agent uses. See that type
// for documentation.
type WireGuard interface {
	reconcile.Target[identity.Tunnel]
	Keys() []identity.TunnelKey
	Changed() <-chan struct{}
	Shaken(node identity.NodeName, local, remote uint8) bool
	Begin(ctx context.Context) (identity.TunnelKey, error)
	Prefer(slot uint8) error
	End(ctx context.Context, slot uint8) error
	Received(slot uint8) (uint64, error)
	Renew(node identity.NodeName, since time.Time)
	Retry(cluster string)
	Stalled(node identity.NodeName) bool
	Warnings() problem.List
	Status() (wireguard.Status, error)
	Run(ctx context.Context) error
	Close() error
}

var _ WireGuard = (*wireguard.WireGuard)(nil)

// reopenDelay is the delay before WireGuard is reopened, or its reconciler
// restarted, after a failure. A fixed problem clears within 5 s.
const reopenDelay = 2 * time.Second

// Config configures encryption on this node.
type Config struct {
	Tables *table.Tables
	// Node is the local node, with the address and CIDRs of its tunnel endpoints.
	Node identity.Node
	Mode identity.Encryption
	MTU  MTUs
	// Before maps node addresses to their tunnel mode at agent startup, either
	// plain or wireguard.
	Before map[netip.Addr]identity.TunnelMode
	// Proofs knows which IPs are those of peers' nodes.
	Proofs *Proofs
	// Every is the key rotation interval. 0 disables automatic rotation.
	Every time.Duration
	// Open sets up WireGuard or adopts its existing state.
	Open func(context.Context) (WireGuard, error)
	// Publish announces this node's keys to other nodes. Published reports
	// whether the local etcd has them and has been fully synced.
	Publish   func(context.Context, []identity.TunnelKey)
	Published func() bool
	// Opened is called when WireGuard becomes available after startup. Its
	// existing state may be stale.
	Opened func()
	// Remove tears down WireGuard once it is no longer needed.
	Remove func(context.Context) error
	Log    *slog.Logger
}

// Encryption manages this node's WireGuard devices and keys, retrying setup
// until it succeeds. It is the first reconcile target of the tunnel table, and
// is safe for concurrent use.
type Encryption struct {
	cfg Config

	mu sync.Mutex
	// wg is nil while WireGuard is not open. openErr explains why.
	wg      WireGuard
	openErr error
	rotator *rotator
	changes chan struct{}
	// needed is true if this node or another requires encryption. neededChanged
	// is closed when that changes.
	needed        bool
	neededChanged chan struct{}
}

// NewEncryption returns an Encryption without opening WireGuard.
func NewEncryption(cfg Config) *Encryption {
	return &Encryption{
		cfg: cfg, openErr: errNotOpened, changes: make(chan struct{}), needed: cfg.Mode != identity.EncryptOff,
		neededChanged: make(chan struct{}),
	}
}

var errNotOpened = errors.New("not created yet")

// Open makes the first attempt to open WireGuard. Failure is not fatal: Run
// retries, and traffic that requires encryption is dropped meanwhile.
func (e *Encryption) Open(ctx context.Context) {
	wg, err := e.cfg.Open(ctx)
	e.mu.Lock()
	defer e.mu.Unlock()
	if err != nil {
		if e.openErr.Error() != err.Error() {
			e.cfg.Log.Error("failed to set up WireGuard; traffic that must be encrypted is dropped until it succeeds",
				"error", err)
		}
		e.openErr = err
		return
	}
	e.wg = wg
	e.openErr = nil
	e.rotator = newRotator(e, wg)
	e.notify()
}

// setNeeded records whether traffic to any node must be encrypted.
func (e *Encryption) setNeeded(needed bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	needed = needed || e.cfg.Mode != identity.EncryptOff
	if needed != e.needed {
		e.needed = needed
		close(e.neededChanged)
		e.neededChanged = make(chan struct{})
	}
}

// isNeeded reports whether WireGuard is needed. The channel is closed when that
// changes.
func (e *Encryption) isNeeded() (bool, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.needed, e.neededChanged
}

// notify signals that this node's keys have changed. The caller must hold e.mu.
func (e *Encryption) notify() {
	close(e.changes)
	e.changes = make(chan struct{})
}

// keysChanged updates the tunnels and the published keys after a key change.
func (e *Encryption) keysChanged(ctx context.Context) {
	e.mu.Lock()
	e.notify()
	e.mu.Unlock()
	e.cfg.Publish(ctx, e.Keys())
}

// changed returns a channel that is closed when this node's keys change.
func (e *Encryption) changed() <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.changes
}

// sessionsChanged returns a channel that is closed when a session is
// established or lost, or nil without WireGuard.
func (e *Encryption) sessionsChanged() <-chan struct{} {
	if wg, _, _ := e.current(); wg != nil {
		return wg.Changed()
	}
	return nil
}

// current returns WireGuard, or the reason that it is missing.
func (e *Encryption) current() (WireGuard, *rotator, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.wg, e.rotator, e.openErr
}

func (e *Encryption) hasSession(node identity.NodeName, p slotPair) bool {
	wg, _, _ := e.current()
	return wg != nil && wg.Shaken(node, p.local, p.remote)
}

// Keys returns the keys that other nodes can use to reach this node, preferred
// key first.
func (e *Encryption) Keys() []identity.TunnelKey {
	if wg, _, _ := e.current(); wg != nil {
		return wg.Keys()
	}
	return nil
}

// rules returns the current inputs for deriving tunnels.
func (e *Encryption) rules() tunnelRules {
	wg, rotator, openErr := e.current()
	r := tunnelRules{self: e.cfg.Node, mode: e.cfg.Mode, mtu: e.cfg.MTU}
	if openErr != nil {
		r.missing = openErr.Error()
	}
	if wg != nil {
		r.slots = slotsOf(wg.Keys())
		wanted := rotator.wantedSlot()
		if i := slices.Index(r.slots, wanted); i > 0 {
			r.slots = slices.Insert(slices.Delete(r.slots, i, i+1), 0, wanted)
		}
	}
	return r
}

// MTU returns this node's MTU for inter-cluster pod traffic, in bytes.
func (e *Encryption) MTU() int { return e.cfg.MTU.between(e.cfg.Mode) }

// PodMTU returns the MTU of pods' interfaces, in bytes.
func (e *Encryption) PodMTU() int { return e.cfg.MTU.Of(e.cfg.Mode) }

// MTUTo is like MTU, but allows for the overhead of the path to a node.
func (e *Encryption) MTUTo(n identity.Node) int {
	if n.Path.Indirect() {
		return e.cfg.MTU.indirect(n)
	}
	return e.MTU()
}

// idleTimeout is how long WireGuard is kept once no node needs it. After a
// restart, the nodes that require it become known a moment later.
const idleTimeout = time.Minute

// Run maintains WireGuard and rotates its key until ctx is done. If encryption
// is off on this node, WireGuard exists only while another node requires it.
func (e *Encryption) Run(ctx context.Context) error {
	for tried := e.cfg.Mode != identity.EncryptOff; ctx.Err() == nil; {
		wg, rotator, _ := e.current()
		if wg != nil {
			e.whileNeeded(ctx, func(ctx context.Context) { e.maintain(ctx, wg, rotator) })
			if ctx.Err() == nil {
				e.tearDown(ctx, wg)
				tried = false
			}
			continue
		}
		if needed, changed := e.isNeeded(); !needed {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		if tried {
			waitToReopen(ctx)
		}
		tried = true
		e.Open(ctx)
		if len(e.Keys()) > 0 {
			e.cfg.Publish(ctx, e.Keys())
			e.cfg.Opened()
		}
	}
	return nil
}

// whileNeeded runs do until WireGuard has been unneeded for idleTimeout.
func (e *Encryption) whileNeeded(ctx context.Context, do func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		do(ctx)
	}()
	for {
		needed, changed := e.isNeeded()
		var idle <-chan time.Time
		if !needed {
			idle = time.After(idleTimeout)
		}
		select {
		case <-changed:
			continue
		case <-idle:
			cancel()
		case <-done:
		}
		<-done
		return
	}
}

// tearDown tears down WireGuard.
func (e *Encryption) tearDown(ctx context.Context, wg WireGuard) {
	e.mu.Lock()
	e.wg = nil
	e.rotator = nil
	e.openErr = errNotOpened
	e.notify()
	e.mu.Unlock()
	e.cfg.Publish(ctx, nil)
	if err := errors.Join(wg.Close(), e.cfg.Remove(ctx)); err != nil {
		e.cfg.Log.Error("failed to remove leftover WireGuard state", "error", err)
	}
}

// maintain runs WireGuard's reconciler and the key rotator until ctx is done.
func (e *Encryption) maintain(ctx context.Context, wg WireGuard, rotator *rotator) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		rotator.Run(ctx)
	}()
	for ctx.Err() == nil {
		if err := wg.Run(ctx); err != nil && ctx.Err() == nil {
			e.cfg.Log.Error("failed to reconcile WireGuard; will retry", "error", err)
		}
		waitToReopen(ctx)
	}
	<-done
}

func waitToReopen(ctx context.Context) {
	select {
	case <-time.After(reopenDelay):
	case <-ctx.Done():
	}
}

// Close releases WireGuard and leaves its kernel state in place.
func (e *Encryption) Close() error {
	if wg, _, _ := e.current(); wg != nil {
		return wg.Close()
	}
	return nil
}

// Update implements Target.
func (e *Encryption) Update(ctx context.Context, t identity.Tunnel) error {
	wg, _, openErr := e.current()
	switch {
	case wg != nil:
		return wg.Update(ctx, t)
	case t.Mode == identity.TunnelWireGuard:
		return fmt.Errorf("WireGuard: %w", cmp.Or(openErr, errNotOpened))
	}
	return nil
}

// Delete implements Target.
func (e *Encryption) Delete(ctx context.Context, t identity.Tunnel) error {
	if wg, _, _ := e.current(); wg != nil {
		return wg.Delete(ctx, t)
	}
	return nil
}

// Prune implements Target.
func (e *Encryption) Prune(
	ctx context.Context, desired iter.Seq[identity.Tunnel], synced func(identity.ClusterID) bool,
) error {
	if wg, _, _ := e.current(); wg != nil {
		return wg.Prune(ctx, desired, synced)
	}
	return nil
}

// Renew re-establishes any WireGuard sessions with a node, provided gossip can
// reach it. During a full partition the old sessions are kept, because they
// resume as soon as connectivity returns.
func (e *Encryption) Renew(node identity.NodeName, since time.Time) {
	if wg, rotator, _ := e.current(); wg != nil && e.isReachable(node) {
		wg.Renew(node, since)
		rotator.noteStall(node)
	}
}

// Retry repeats the unanswered WireGuard handshakes with a cluster's nodes.
func (e *Encryption) Retry(cluster string) {
	if wg, _, _ := e.current(); wg != nil {
		wg.Retry(cluster)
	}
}

// isReachable reports whether neither a node nor the path to its cluster is known
// to be down.
func (e *Encryption) isReachable(node identity.NodeName) bool {
	t := e.cfg.Tables
	txn := e.cfg.Tables.DB.ReadTxn()
	liveness, _, known := t.Liveness.Get(txn, t.Liveness.ByKey(node.String()))
	if known && liveness.Object.State != identity.NodeAlive {
		return false
	}
	reach, _, known := t.Reaches.Get(txn, t.Reaches.ByKey(node.Cluster))
	return !known || (reach.Object.State != identity.Unreachable && reach.Object.State != identity.ReachControlPlaneDown)
}

// WireGuardStatus reads the current WireGuard state.
func (e *Encryption) WireGuardStatus() (wireguard.Status, error) {
	wg, _, openErr := e.current()
	if wg == nil {
		return wireguard.Status{}, openErr
	}
	return wg.Status()
}

// errOff means that there is no key to rotate.
var errOff = errors.New("there is no key to rotate: encryption.mode is off in this cluster")

// Rotate starts rotating this node's key, or joins a rotation in progress.
func (e *Encryption) Rotate(ctx context.Context) (identity.TunnelKey, bool, error) {
	_, rotator, openErr := e.current()
	if rotator == nil && e.cfg.Mode == identity.EncryptOff {
		return identity.TunnelKey{}, false, api.Conflict("%w", errOff)
	}
	if rotator == nil {
		return identity.TunnelKey{}, false, api.Conflict(
			"cannot rotate the key because this node's WireGuard device is missing: %w", openErr)
	}
	return rotator.Rotate(ctx)
}
