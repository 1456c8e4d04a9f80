package realips

import (
	"context"
	"maps"
	"math"
	"net/netip"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/lb/routing"
)

// A removed pod's IP stays in the mesh for a while, so that its clients' packets are
// dropped instead of leaving unencrypted.
const (
	// holdTime outlasts TCP's retransmissions. subnetHoldTime applies if the peer's
	// CIDRs contain nodes, because a VPC may give the IP to another machine.
	holdTime       = 16 * time.Minute
	subnetHoldTime = 2 * time.Minute
	maxHeld        = 1 << 14
	sweepInterval  = 10 * time.Second
)

type pod struct {
	owner identity.ClusterID
	ip    netip.Addr
}

type heldPod struct {
	owner identity.ClusterID
	// since is zero for an inherited IP, until its cluster has synced.
	since time.Time
}

// podRoutes counts the rows that need each route.
type podRoutes struct {
	*Reconciler
	rows    map[string]pod
	users   map[pod]int
	held    map[netip.Addr]heldPod
	dirty   map[pod]struct{}
	sweepAt time.Time
}

// RoutePods routes the peers' pods into the tunnel until ctx is done. A backend
// without a pod is routed too, or a peer's Service could lead to another machine.
func (k *Reconciler) RoutePods(ctx context.Context) error {
	if len(k.Inherited) == 0 && !k.awaitRealIPs(ctx) {
		return nil
	}
	t := k.Tables
	r := &podRoutes{
		Reconciler: k, rows: map[string]pod{}, users: map[pod]int{}, held: map[netip.Addr]heldPod{}, dirty: map[pod]struct{}{},
	}

	// The row of a pod that still exists ends its hold.
	for ip, owner := range k.Inherited {
		r.held[ip] = heldPod{owner: owner}
	}
	k.Inherited = nil

	return table.NewFollow(t,
		k.onSuspension(r.markAll),
		table.Each(t.Addresses, func(read statedb.ReadTxn, a identity.Address, gone bool) error {
			r.note(read, t.Addresses.Key(a), a.Cluster, pod{a.ClusterID, a.Prefix.Addr()}, gone || a.Identity.Reserved())
			if a.Cluster == k.Cluster {
				r.release(a.Prefix.Addr())
			}
			return nil
		}),
		table.Each(t.Backends, func(read statedb.ReadTxn, b lb.Backend, gone bool) error {
			r.note(read, t.Backends.Key(b), b.Cluster, pod{identity.ClusterID(b.ClusterID), b.Address}, gone)
			return nil
		}),
		table.Each(t.Nodes, func(_ statedb.ReadTxn, n identity.Node, _ bool) error {
			r.release(n.Address)
			return nil
		}),
		table.Each(t.Peers, func(statedb.ReadTxn, table.Peer, bool) error {
			r.sweepAt = time.Time{}
			return nil
		}),
	).Run(ctx, r.step)
}

func (r *podRoutes) markAll() {
	for p := range r.users {
		r.dirty[p] = struct{}{}
	}
	for ip, h := range r.held {
		r.dirty[pod{h.owner, ip}] = struct{}{}
	}
}

func (r *podRoutes) note(read statedb.ReadTxn, row, cluster string, p pod, gone bool) {
	old, had := r.rows[row]
	shared := r.Shared(cluster, p.ip)
	if had && shared && !gone && old == p {
		return
	}
	if had {
		delete(r.rows, row)
		r.users[old]--
		if r.users[old] == 0 {
			delete(r.users, old)
			if shared && len(r.held) < maxHeld && !r.isTaken(read, old.ip) {
				r.held[old.ip] = heldPod{old.owner, time.Now()}
			} else {
				r.dirty[old] = struct{}{}
			}
		}
	}
	if shared && !gone {
		r.release(p.ip)
		r.rows[row] = p
		r.users[p]++
		if r.users[p] == 1 {
			r.dirty[p] = struct{}{}
		}
	}
}

// isTaken reports whether a node or a local pod has an IP.
func (r *podRoutes) isTaken(read statedb.ReadTxn, ip netip.Addr) bool {
	rows := r.Tables.Addresses
	key := rows.Key(identity.Address{Cluster: r.Cluster, Prefix: netip.PrefixFrom(ip, ip.BitLen())})
	_, _, local := rows.Get(read, rows.ByKey(key))
	_, node := r.Tables.NodeAt(read, ip)
	return local || node
}

func (r *podRoutes) release(ip netip.Addr) {
	if h, ok := r.held[ip]; ok {
		delete(r.held, ip)
		r.dirty[pod{h.owner, ip}] = struct{}{}
	}
}

// sweep releases the IPs whose time is up, or that are no longer a peer's.
func (r *podRoutes) sweep(now time.Time) {
	// This precedes the snapshot, which then has the rows of the synced clusters.
	var synced [math.MaxUint8 + 1]bool
	for id := range synced {
		synced[id] = r.Synced(identity.ClusterID(id))
	}

	read := r.Tables.DB.ReadTxn()
	cidrs := map[identity.ClusterID][]netip.Prefix{}
	limits := map[identity.ClusterID]time.Duration{}
	for row := range r.Tables.Peers.All(read) {
		cidrs[row.Object.ID] = row.Object.RealIPs.CIDRs
		limits[row.Object.ID] = holdTime
	}
	for row := range r.Tables.Nodes.All(read) {
		if n := &row.Object; routing.Contains(cidrs[n.ClusterID], n.Address) {
			limits[n.ClusterID] = subnetHoldTime
		}
	}

	for ip, h := range r.held {
		if h.since.IsZero() {
			if !synced[h.owner] {
				continue
			}
			h.since = now
			r.held[ip] = h
		}
		if now.Sub(h.since) >= limits[h.owner] || !routing.Contains(cidrs[h.owner], ip) {
			r.release(ip)
		}
	}

	r.held = maps.Collect(maps.All(r.held)) // It once had every inherited IP, and a Go map never shrinks.
	r.sweepAt = now.Add(sweepInterval)
}

func (r *podRoutes) step(statedb.ReadTxn) (again time.Time, _ error) {
	now := time.Now()
	if len(r.held) > 0 {
		if !now.Before(r.sweepAt) {
			r.sweep(now)
		}
		again = r.sweepAt
	}
	var failed error
	for p := range r.dirty {
		if err := r.SetPod(p.owner, p.ip, r.active() && (r.users[p] > 0 || r.held[p.ip].owner == p.owner)); err != nil {
			failed, again = err, wait.Earliest(again, now.Add(retryDelay))
		} else {
			delete(r.dirty, p)
		}
	}
	r.routeErr.Set(failed)
	return again, nil
}
