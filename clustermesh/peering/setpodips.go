package peering

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/validate"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// A switch between aliases and real IPs has three steps: both addresses work, the new
// ones are preferred, and the old ones are removed. Each is one write of the peer's
// record, and is a valid state to stay in. The peer takes no part.

// kernelDelay is how long a node's reconcilers get to apply its tables.
const kernelDelay = 2 * time.Second

// PodIPOptions are the arguments of SetPodIPs.
type PodIPOptions struct {
	Mode addressplan.PodIPs
	// Finish removes the other addresses, which breaks the connections that use them.
	Finish bool
	// Force accepts CIDRs to which this cluster has routes, and ignores lagging nodes.
	Force  bool
	DryRun bool
}

// PodIPResult describes a peer's pod addresses after SetPodIPs.
type PodIPResult struct {
	// Cluster is the name of this cluster.
	Cluster string
	// Real and Aliases are the preferred addresses. Former are those that still work.
	Real     []netip.Prefix
	Aliases  identity.Aliases
	Former   []netip.Prefix
	Warnings []string
}

// SetPodIPs switches a connected peer's pods between their real IPs and aliases. Open
// connections keep their addresses. It needs the CA key.
func (d *Decisions) SetPodIPs(ctx context.Context, peer string, o PodIPOptions) (PodIPResult, error) {
	if o.Mode != addressplan.PodIPsReal && o.Mode != addressplan.PodIPsAlias {
		return PodIPResult{}, fmt.Errorf("pod IPs %.40q: want real or alias", o.Mode)
	}
	if err := validate.Name("cluster", peer); err != nil {
		return PodIPResult{}, err
	}
	local, err := d.role.describe(ctx)
	if err != nil {
		return PodIPResult{}, err
	}
	s := podIPSwitch{Decisions: d, local: local, peer: peer, PodIPOptions: o}
	steps := 2
	if o.Finish {
		steps++
	}
	for step := 1; step <= steps && err == nil; step++ {
		err = s.run(ctx, step)
	}
	return s.result, err
}

type podIPSwitch struct {
	*Decisions
	PodIPOptions
	local  *localCluster
	peer   string
	result PodIPResult
}

// run stores the result of the first steps, and waits for the nodes.
func (s *podIPSwitch) run(ctx context.Context, steps int) error {
	p, changed, err := s.store(ctx, steps)
	for errors.Is(err, kvstore.ErrConflict) && ctx.Err() == nil {
		p, changed, err = s.store(ctx, steps)
	}
	if err != nil || s.DryRun {
		return err
	}
	want := p.Applied()
	want.RealIPs = &p.RealIPs
	f, err := s.nodes.Await(ctx, s.peer, want, nodepoll.FollowTimeout)
	if err != nil {
		return err
	}
	if err := f.Err(); err != nil && !s.Force {
		return fmt.Errorf("the switch has paused: %w: fix or remove those nodes and try again, or pass --force", err)
	} else if err != nil {
		s.result.Warnings = append(s.result.Warnings, err.Error())
	}
	if changed && f.Nodes > 0 {
		wait.Sleep(ctx, kernelDelay)
	}
	return ctx.Err()
}

func (s *podIPSwitch) store(ctx context.Context, steps int) (_ records.Peer, changed bool, _ error) {
	mark, err := s.local.beginAllocation(ctx)
	if err != nil {
		return records.Peer{}, false, err
	}
	defer s.local.abortAllocation(ctx, mark)
	old, found, err := s.records.Get(ctx, s.peer)
	if err != nil {
		return records.Peer{}, false, err
	}
	if !found || old.State != records.Connected {
		return records.Peer{}, false, fmt.Errorf("cluster %s is not a connected peer: see clustermesh peers", s.peer)
	}
	p, err := s.plan(ctx, old.Peer, steps)
	if err != nil || s.DryRun || (p.RealIPs.Equal(old.RealIPs) && slices.Equal(p.Aliases, old.Aliases)) {
		return p, false, err
	}
	s.Log.Info("switching a peer's pod IPs", "cluster", s.peer, "to", s.Mode, "step", steps)
	key := records.PeerKey(s.peer)
	return p, true, s.local.Store.Txn(ctx, []kvstore.Condition{mark, {Key: key, Revision: old.Revision}}, []kvstore.Op{
		{Kind: kvstore.OpPut, Key: key, Value: records.EncodePeer(p)}, {Kind: kvstore.OpDelete, Key: allocationKey},
	})
}

// plan returns the record after the first steps, which are idempotent.
func (s *podIPSwitch) plan(ctx context.Context, p records.Peer, steps int) (records.Peer, error) {
	if !s.local.Cluster().AliasesAll(p.Cluster) {
		return p, fmt.Errorf("neither %s nor %s is routed by address: their pods have real IPs, "+
			"and aliases only where CIDRs overlap", s.Self.Cluster, s.peer)
	}
	if err := p.CheckAliases(); err != nil {
		return p, err
	}
	plan, err := s.local.addressPlanFor(ctx, preflight.Side{
		Info: p.Cluster, Store: p.StoreEndpoints, Endpoints: p.Endpoints,
	})
	if err == nil {
		// Connections are no evidence here: those that bypass the mesh reach these very pods.
		err = s.local.addNodeNetworks(ctx, plan, p.Cluster, false, decisionWait)
	}
	if err != nil {
		return p, err
	}
	rejected, err := plan.Prepare(&p, s.Mode, s.Force)
	if err != nil {
		return p, err
	}
	if steps > 1 {
		addressplan.Prefer(&p, s.Mode)
	}
	if steps > 2 {
		addressplan.FinishSwitch(&p)
	}
	p.SetAliases(p.Aliases)
	s.result = PodIPResult{Cluster: s.Self.Cluster, Aliases: records.PodAliases(p.Aliases, p.Cluster), Warnings: rejected}
	s.result.Former = p.RealIPs.CIDRs
	if p.RealIPs.Preferred {
		s.result.Real, s.result.Former = p.RealIPs.CIDRs, identity.RealIPs{Spare: p.RealIPs.Spare}.Reserved()
	}
	return p, nil
}

// applyPodIPs switches a peer to the mode of its declaration. It does so once, and
// so accepts no CIDR that the peer declares later.
func (r *Reconciler) applyPodIPs(ctx context.Context, t *declarationState, p records.Peer) error {
	real := p.RealIPs.Preferred && len(p.RealIPs.CIDRs) > 0
	if t.PodIPs == "" || real == (t.PodIPs == addressplan.PodIPsReal) || (!real && !p.HasPodAliases()) {
		return nil
	}
	_, err := r.h.Decisions.SetPodIPs(ctx, t.Peer, PodIPOptions{Mode: t.PodIPs})
	return err
}
