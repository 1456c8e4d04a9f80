package pods

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"slices"
	"time"

	"causeway/agent/statefile"
	"causeway/identity"
)

// adoptPatience limits the wait for a restored endpoint's new identity after
// the cluster ID has changed.
const adoptPatience = 2 * time.Second

// Restore restores the previous agent's endpoints whose interfaces still exist.
func (p *Pods) Restore() error {
	data, err := os.ReadFile(p.cfg.File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var kept []identity.Endpoint
	if err := json.Unmarshal(data, &kept); err != nil {
		return fmt.Errorf("%s is corrupt: %w; remove it to start without its endpoints", p.cfg.File, err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, ep := range kept {
		if !p.mayHave(ep.Address) {
			p.cfg.Log.Warn("removed an endpoint whose address is no longer in this node's pod CIDRs; recreate the pod",
				"endpoint", ep.ID(), "address", ep.Address)
			continue
		}
		back, err := p.restore(p.claimed(p.withinRanges(ep)))
		if err != nil {
			return fmt.Errorf("restore endpoint %s: %w", ep.ID(), err)
		}
		if !back {
			p.cfg.Log.Info("endpoint was deleted while the agent was down", "endpoint", ep.ID(), "address", ep.Address)
		}
	}
	return p.save()
}

// readopt returns a restored endpoint's identity: its previous one, or a new
// one if the cluster ID has changed.
func (p *Pods) readopt(ep identity.Endpoint) (identity.Number, error) {
	if ep.Identity.Cluster() == p.cfg.Node.ClusterID {
		return p.cfg.Identities.Adopt(context.Background(), ep.Labels, ep.Identity)
	}
	ctx, cancel := context.WithTimeout(context.Background(), adoptPatience)
	defer cancel()
	return p.cfg.Identities.Allocate(ctx, ep.Labels)
}

// withinRanges removes a restored endpoint's second address if it is no longer
// in the node's CIDRs. An endpoint that predates the second CIDR keeps its
// single address, because a running pod is not modified.
func (p *Pods) withinRanges(ep identity.Endpoint) identity.Endpoint {
	if ep.Address6.IsValid() && !p.mayHave(ep.Address6) {
		p.cfg.Log.Warn("removed an endpoint address that is no longer in this node's pod CIDRs",
			"endpoint", ep.ID(), "address", ep.Address6)
		ep.Address6 = netip.Addr{}
	}
	if len(ep.Addresses()) < len(p.pools) {
		p.cfg.Log.Info("endpoint has only one IP family; recreate the pod to make it dual-stack",
			"endpoint", ep.ID(), "address", ep.Address)
	}
	return ep
}

// restore restores one endpoint. It returns false if the interface is gone. An
// error means that this is unknown, so the endpoint must not be forgotten.
func (p *Pods) restore(ep identity.Endpoint) (bool, error) {
	link, ok, err := p.findLink(ep)
	if err != nil || !ok {
		return false, err
	}
	ep.IfIndex = link.IfIndex // the pod's MAC is visible only inside its namespace
	if ep.Chained || ep.HostMAC == "" {
		ep.HostMAC = link.HostMAC // another plugin may change its interface's MAC
	}
	if err := p.links.Repair(ep); err != nil {
		p.cfg.Log.Warn("failed to repair an endpoint's interface", "endpoint", ep.ID(), "error", err)
	}
	p.byID[ep.ID()] = ep
	p.pools.take(ep.Addresses())
	p.doubt(ep)
	number, err := p.readopt(ep)
	if err != nil {
		p.cfg.Log.Warn("failed to confirm an endpoint's identity; keeping it", "endpoint", ep.ID(), "error", err)
		number = ep.Identity
	}
	ep.Identity = number
	return true, p.insert(ep)
}

// Problems returns pod problems that no row status reflects.
func (p *Pods) Problems() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Concat(p.tunnelAddresses(), p.relabels.problems(), p.found.problems())
}

// tunnelAddresses describes the pods whose address was later reserved as a
// tunnel address. Other pods still reach them, but the node treats the address
// as its own. The caller must hold mu.
func (p *Pods) tunnelAddresses() (problems []string) {
	if !p.cfg.Encrypted || p.cfg.Node.Chained {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(p.byID)) {
		ep := p.byID[id]
		for _, a := range ep.Addresses() {
			if pool := p.pools.of(a); pool != nil && pool.reserves(a) {
				problems = append(problems, fmt.Sprintf("endpoint %s uses %s, this node's tunnel address, so pods can reach it but the node cannot; recreate the pod", id, a))
			}
		}
	}
	return problems
}

// save writes the endpoints to disk atomically.
func (p *Pods) save() error {
	kept := make([]identity.Endpoint, 0, len(p.byID))
	for _, id := range slices.Sorted(maps.Keys(p.byID)) {
		kept = append(kept, p.byID[id])
	}
	data, err := json.Marshal(kept)
	if err != nil {
		return err
	}
	return statefile.Write(p.cfg.File, data)
}
