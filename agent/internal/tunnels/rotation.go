package tunnels

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/observe/api"
)

// Timing of key rotation.
const (
	// oldKeyIdleTime is how long the old key must receive no traffic before it
	// counts as unused.
	oldKeyIdleTime = 3 * time.Second
	// rotationPollInterval is how often the old key's traffic is checked.
	rotationPollInterval = 500 * time.Millisecond
	// rotationRetry is the retry interval after a failure.
	rotationRetry = 5 * time.Second
	// rotationStuckAfter is how long a rotation may wait for other nodes before
	// it is reported as a problem.
	rotationStuckAfter = 5 * time.Minute
	// rotationJitter is the share of the rotation interval by which a rotation
	// may be early or late, so that a mesh's nodes do not rotate together.
	rotationJitter = 10 // percent
)

// Steps of a rotation, as named in the API.
const (
	stepMoving   = "moving"   // each tunnel switches to the new key once it has a session
	stepQuieting = "quieting" // other nodes switch too, until the old key receives nothing
)

// rotator rotates this node's key without packet loss:
//  1. It publishes a new key alongside the old one.
//  2. Each tunnel switches to the new key once it has a session.
//  3. The new key becomes preferred, so that other nodes switch too.
//  4. The old key is removed once it receives no more traffic.
//
// The next step follows from the existing keys, so a restart at any point is
// harmless.
type rotator struct {
	enc *Encryption
	wg  WireGuard

	// changeMu serializes key changes.
	changeMu sync.Mutex

	mu     sync.Mutex
	wanted uint8 // slot of the key that tunnels are to use
	state  rotationState
	wake   chan struct{}
	// repairAt is when to rotate because of a stall, and repaired when that last happened.
	repairAt, repaired time.Time
}

// rotationState is the state of a rotation.
type rotationState struct {
	// step is empty if no rotation is in progress.
	step  string
	since time.Time
	// waiting holds the nodes that the rotation waits for, and since when.
	waiting map[identity.NodeName]waitReason
	store   bool // waiting for the keys to be written to etcd
	// received is the old slot's receive counter, which last changed at
	// idleSince. byPeer holds the counter for each peer.
	received  uint64
	idleSince time.Time
	byPeer    map[identity.NodeName]uint64
	// problem describes the last failure, which is retried at retryAt.
	problem   string
	retryAt   time.Time
	completed uint64
}

type waitReason struct {
	why   string
	since time.Time
}

func newRotator(enc *Encryption, wg WireGuard) *rotator {
	r := &rotator{enc: enc, wg: wg, wake: make(chan struct{}, 1)}
	keys := wg.Keys()
	if len(keys) == 0 {
		return r
	}
	r.wanted = keys[0].Slot
	if created := r.creationTimes(); len(keys) > 1 {
		newest := slices.MaxFunc(keys, func(a, b identity.TunnelKey) int {
			return created[a.Slot].Compare(created[b.Slot])
		})
		r.wanted = newest.Slot
		r.state.step = stepMoving
		r.state.since = cmp.Or(created[newest.Slot], time.Now())
	}
	return r
}

// creationTimes returns the creation time of each slot's key.
func (r *rotator) creationTimes() map[uint8]time.Time {
	created := map[uint8]time.Time{}
	status, err := r.wg.Status()
	if err != nil {
		return created
	}
	for _, d := range status.Devices {
		created[d.Slot] = d.Made
	}
	return created
}

func (r *rotator) wantedSlot() uint8 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.wanted
}

// Run starts key rotations when they are due and advances any in progress, until
// ctx is done.
func (r *rotator) Run(ctx context.Context) {
	for ctx.Err() == nil {
		rows, delay := r.advance(ctx)
		select {
		case <-r.wake:
		case <-rows:
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
}

// Rotate starts a rotation, or joins one in progress, and returns the new key.
func (r *rotator) Rotate(ctx context.Context) (key identity.TunnelKey, joined bool, err error) {
	r.changeMu.Lock()
	defer r.changeMu.Unlock()
	for _, k := range r.wg.Keys() {
		if k.Slot == r.wantedSlot() {
			key = k
		}
	}
	if len(r.wg.Keys()) > 1 {
		return key, true, nil
	}
	key, err = r.begin(ctx)
	wait.Notify(r.wake)
	return key, false, err
}

// begin creates the new key. The caller must hold changeMu.
func (r *rotator) begin(ctx context.Context) (identity.TunnelKey, error) {
	key, err := r.wg.Begin(ctx)
	if err != nil {
		return key, fmt.Errorf("create a second WireGuard key: %w", err)
	}
	r.mu.Lock()
	r.wanted = key.Slot
	r.state = rotationState{
		step: stepMoving, since: time.Now(), waiting: map[identity.NodeName]waitReason{}, completed: r.state.completed,
	}
	r.mu.Unlock()
	r.enc.cfg.Log.Info("WireGuard key rotation started", "slot", key.Slot, "key", key.Key)
	r.enc.keysChanged(ctx)
	return key, nil
}

// advance takes the next possible step. It returns a channel that is closed
// when tunnel rows have been applied, if that matters, and the maximum delay
// until the next call.
func (r *rotator) advance(ctx context.Context) (rows <-chan struct{}, delay time.Duration) {
	r.changeMu.Lock()
	defer r.changeMu.Unlock()
	r.mu.Lock()
	retry := time.Until(r.state.retryAt)
	r.mu.Unlock()
	if retry > 0 {
		return nil, retry
	}
	var err error
	switch keys := r.wg.Keys(); len(keys) {
	case 0:
		return nil, rotationRetry
	case 1:
		due := r.due(keys[0])
		if repair := r.repairDue(); !repair.IsZero() && repair.Before(due) {
			due = repair
		}
		if due.IsZero() || time.Until(due) > 0 {
			r.resetState()
			if due.IsZero() {
				return nil, time.Hour
			}
			return nil, min(time.Until(due), time.Hour)
		}
		_, err = r.begin(ctx)
		delay = rotationPollInterval
	default:
		rows, delay, err = r.continueRotation(ctx, keys)
	}
	r.recordError(err)
	return rows, delay
}

// recordError records a failure for status, or clears it.
func (r *rotator) recordError(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.state.problem = ""
	r.state.retryAt = time.Time{}
	if err != nil {
		r.enc.cfg.Log.Error("WireGuard key rotation failed; will retry", "error", err)
		r.state.problem, r.state.retryAt = "WireGuard key rotation: "+err.Error(), time.Now().Add(rotationRetry)
	}
}

func (r *rotator) resetState() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state.step != "" || r.state.problem != "" {
		r.state = rotationState{completed: r.state.completed}
	}
}

// continueRotation advances a rotation in which both keys exist.
func (r *rotator) continueRotation(
	ctx context.Context, keys []identity.TunnelKey,
) (rows <-chan struct{}, delay time.Duration, err error) {
	wanted := r.wantedSlot()
	old := 1 - wanted
	lag, rows, err := r.lagging(old)
	if store := !r.enc.cfg.Published(); err != nil || store || len(lag) > 0 {
		r.recordWaiting(stepMoving, lag, store)
		return rows, time.Second, err
	}
	if keys[0].Slot != wanted {
		if err := r.wg.Prefer(wanted); err != nil {
			return nil, 0, fmt.Errorf("switch to the new key: %w", err)
		}
		r.enc.keysChanged(ctx)
	}
	if !r.oldKeyIdle(old) {
		return rows, rotationPollInterval, nil
	}
	if err := r.wg.End(ctx, old); err != nil {
		return nil, 0, fmt.Errorf("remove the old key: %w", err)
	}
	r.mu.Lock()
	r.state = rotationState{completed: r.state.completed + 1}
	r.mu.Unlock()
	r.enc.cfg.Log.Info("WireGuard key rotation finished", "slot", wanted)
	r.enc.keysChanged(ctx)
	return nil, rotationPollInterval, nil
}

// lagging returns the nodes to which this node still sends with the old key,
// and why. Nodes without a session on the old key either are dead, and will
// read the new key from etcd when they return. An agent that has just started
// may not have read all nodes yet, so WireGuard's peers are checked too.
func (r *rotator) lagging(old uint8) (map[identity.NodeName]string, <-chan struct{}, error) {
	lag := map[identity.NodeName]string{}
	t := r.enc.cfg.Tables
	answers := t.Tunnels.Answers()
	txn := t.DB.ReadTxn()
	status, err := r.wg.Status()
	if err != nil {
		return nil, answers, fmt.Errorf("reading the WireGuard devices: %w", err)
	}
	for _, p := range status.Peers {
		if _, _, known := t.Tunnels.Get(txn, t.Tunnels.ByKey(p.Node.String())); !known && p.Slot == old && p.Shaken {
			lag[p.Node] = "its cluster's etcd has not synced yet"
		}
	}
	for row := range t.Tunnels.All(txn) {
		o := row.Object
		if o.Self || o.Mode != identity.TunnelWireGuard {
			continue
		}
		name := o.NodeName()
		moved := o.Local != o.LocalEnd(&r.enc.cfg.Node, old)
		switch {
		case moved && row.Status().Kind == table.Done:
		case r.dead(name, o.Keys, old):
		case moved && row.Status().Kind == table.Failed:
			lag[name] = "the tunnel for the new key could not be applied: " + row.Status().Error
		case moved:
			lag[name] = "the tunnel for the new key is not applied yet"
		default:
			lag[name] = "no session with the new key yet: " +
				"its agent must read the key from this cluster's etcd, and the key slot's UDP port must be open"
		}
	}
	return lag, answers, nil
}

func (r *rotator) dead(name identity.NodeName, keys []identity.TunnelKey, old uint8) bool {
	t := r.enc.cfg.Tables
	if liveness, _, ok := t.Liveness.Get(t.DB.ReadTxn(), t.Liveness.ByKey(name.String())); ok {
		if s := liveness.Object.State; s == identity.NodeDead || s == identity.NodeLeft {
			return true
		}
	}
	return !slices.ContainsFunc(keys, func(k identity.TunnelKey) bool { return r.wg.Shaken(name, old, k.Slot) })
}

// oldKeyIdle reports whether the old key has received nothing for oldKeyIdleTime,
// counted from when other nodes could know that the new key is preferred.
func (r *rotator) oldKeyIdle(old uint8) bool {
	lag := map[identity.NodeName]string{}
	t := r.enc.cfg.Tables
	for row := range t.Liveness.All(t.DB.ReadTxn()) {
		name := identity.NodeName{Cluster: row.Object.Cluster, Node: row.Object.Node}
		if _, _, ok := t.Tunnels.Get(t.DB.ReadTxn(), t.Tunnels.ByKey(name.String())); ok &&
			row.Object.State == identity.NodeAgentDown {
			lag[name] = "its agent is down, so it would keep using the old key"
		}
	}
	received, err := r.wg.Received(old)
	now := time.Now()
	store := !r.enc.cfg.Published()
	r.mu.Lock()
	if err != nil || store || len(lag) > 0 || received != r.state.received || r.state.idleSince.IsZero() {
		r.state.received = received
		r.state.idleSince = now
	}
	idle := now.Sub(r.state.idleSince)
	r.mu.Unlock()
	if idle < oldKeyIdleTime {
		for name := range r.senders(old) {
			lag[name] = cmp.Or(lag[name], "it still sends with the old key")
		}
	}
	r.recordWaiting(stepQuieting, lag, store)
	return idle >= oldKeyIdleTime
}

// senders returns the nodes from which a slot has received traffic since the
// last call.
func (r *rotator) senders(slot uint8) map[identity.NodeName]struct{} {
	now := map[identity.NodeName]uint64{}
	out := map[identity.NodeName]struct{}{}
	status, err := r.wg.Status()
	if err != nil {
		return out
	}
	for _, p := range status.Peers {
		if p.Slot == slot {
			now[p.Node] += p.Received
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, received := range now {
		if before, ok := r.state.byPeer[name]; ok && !isControlTraffic(received-before) {
			out[name] = struct{}{}
		}
	}
	r.state.byPeer = now
	return out
}

// isControlTraffic reports whether a number of bytes is at most a handshake message
// and two keepalives.
func isControlTraffic(bytes uint64) bool {
	const initiation, response, keepalive = 148, 92, 32
	return slices.ContainsFunc([]uint64{0, initiation, response}, func(handshake uint64) bool {
		return bytes == handshake || bytes == handshake+keepalive || bytes == handshake+2*keepalive
	})
}

// recordWaiting records the nodes that the rotation waits for, keeping the start times
// of those it already waited for.
func (r *rotator) recordWaiting(step string, lag map[identity.NodeName]string, store bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	next := make(map[identity.NodeName]waitReason, len(lag))
	for name, why := range lag {
		since := now
		if before, ok := r.state.waiting[name]; ok {
			since = before.since
		}
		next[name] = waitReason{why, since}
	}
	r.state.step = step
	r.state.waiting = next
	r.state.store = store
	if r.state.since.IsZero() {
		r.state.since = now
	}
	if step == stepMoving {
		r.state.idleSince = time.Time{}
	}
}

// due returns when a key must be rotated, or the zero time for never. The
// jitter derives from the key, so it is the same after a restart.
func (r *rotator) due(key identity.TunnelKey) time.Time {
	created := r.creationTimes()[key.Slot]
	if r.enc.cfg.Every == 0 || created.IsZero() {
		return time.Time{}
	}
	span := r.enc.cfg.Every * 2 * rotationJitter / 100
	part := time.Duration(float64(span) * float64(binary.BigEndian.Uint32(key.Key[:])) / (1 << 32))
	return created.Add(r.enc.cfg.Every - span/2 + part)
}

// status returns the rotation in progress or nil, the number of completed
// rotations, and any problems.
func (r *rotator) status() (rotation *api.Rotation, done uint64, problems problem.List) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.state
	if s.problem != "" {
		problems = append(problems, problem.New(problem.Encryption, "%s", s.problem))
	}
	if s.step == "" {
		return nil, s.completed, problems
	}
	rotation = &api.Rotation{Step: s.step, Since: s.since, Waiting: []api.RotationWait{}, Store: s.store}
	for name, w := range s.waiting {
		rotation.Waiting = append(rotation.Waiting, api.RotationWait{
			Cluster: name.Cluster, Node: name.Node, Why: w.why, Since: w.since,
		})
	}
	slices.SortFunc(rotation.Waiting, func(a, b api.RotationWait) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Node, b.Node))
	})
	if len(rotation.Waiting) > 0 && time.Since(rotation.Waiting[0].Since) > rotationStuckAfter {
		w := rotation.Waiting[0]
		problems = append(problems,
			problem.New(problem.Encryption,
				"this node's WireGuard key rotation is waiting for %d nodes, including %s/%s for %s: %s",
				len(rotation.Waiting), w.Cluster, w.Node, w.Since.UTC().Format(time.RFC3339), w.Why).
				Began(w.Since))
	}
	return rotation, s.completed, problems
}
