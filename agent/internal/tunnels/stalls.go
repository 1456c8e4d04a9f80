package tunnels

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/tunnel/wireguard"
)

// A stalled WireGuard device is replaced by a key rotation, which loses no other
// node's packets.
const (
	// stallRepairInterval limits those rotations, because the cause may be the network.
	stallRepairInterval = time.Hour
	// stallRepairSpread, per node of the mesh, spreads them out. If one node's packets
	// are filtered, many others see a stall at once.
	stallRepairSpread = 100 * time.Millisecond
)

// describeStall explains a stall. Neither node can tell which of them has it.
func describeStall(node identity.NodeName) string {
	return fmt.Sprintf("WireGuard handshakes with %s complete, but none of its packets are decrypted: the device "+
		"of either node has stalled, or the network passes only handshakes; "+
		"clustermesh encryption rotate replaces a node's device", node)
}

// StallWarnings describes why this node's WireGuard devices may stall.
func (e *Encryption) StallWarnings() problem.List {
	if wg, _, _ := e.current(); wg != nil {
		return wg.Warnings()
	}
	return nil
}

// noteStall schedules a rotation if a node's session has stalled. With automatic
// rotation off, the other slot's port may be closed, so that is left to an administrator.
func (r *rotator) noteStall(node identity.NodeName) {
	if r.enc.cfg.Every == 0 || !r.wg.Stalled(node) {
		return
	}

	t := r.enc.cfg.Tables
	spread := stallRepairSpread * time.Duration(t.Nodes.NumObjects(t.DB.ReadTxn())+1)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.repairAt.IsZero() && (r.repaired.IsZero() || time.Since(r.repaired) > stallRepairInterval) {
		r.repairAt = time.Now().Add(rand.N(spread))
		wait.Notify(r.wake)
	}
}

// repairDue returns when a stall calls for a rotation, or the zero time. Once that time has
// come, it returns it only if the stall goes on, and expects the caller to rotate.
func (r *rotator) repairDue() time.Time {
	r.mu.Lock()
	at := r.repairAt
	r.mu.Unlock()
	if at.IsZero() || time.Until(at) > 0 {
		return at
	}

	status, _ := r.wg.Status() // A stall that this misses is noted again.
	i := slices.IndexFunc(status.Peers, func(p wireguard.PeerStatus) bool { return p.Stalled })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.repairAt = time.Time{}
	if i < 0 {
		return time.Time{}
	}
	r.repaired = time.Now()
	r.enc.cfg.Log.Warn("replacing the WireGuard device, because handshakes complete but nothing is decrypted",
		"node", status.Peers[i].Node)
	return at
}
