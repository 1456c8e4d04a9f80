package pods

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"

	"causeway/agent/internal/statefile"
	"causeway/identity"
	"causeway/internal/problem"
)

// Restore restores the previous agent's endpoints whose interfaces still exist.
func (p *Pods) Restore() error { return p.registry.restoreAll() }

func readEndpoints(file string) (saved []identity.Endpoint, err error) {
	_, err = statefile.Load("endpoints.json", file, nil, statefile.JSON(&saved))
	return saved, err
}

func (r *registry) restoreAll() error {
	saved, err := readEndpoints(r.cfg.File)
	forwarders, failed := readEndpoints(r.cfg.forwardersFile())
	if err := errors.Join(err, failed); err != nil {
		return err
	}
	saved = append(saved, forwarders...)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.loadFreed()
	for _, ep := range saved {
		if isForwarder(ep) && len(r.addressOwners(ep.Addresses())) > 0 {
			continue // after a rollback; its owner creates it again
		}
		if isForwarder(ep) && checkNetNS(ep.NetNS) != nil {
			r.noteGone(ep) // after a reboot; its owner creates it again
			continue
		}
		if !r.validAddress(ep.Address) {
			r.cfg.Log.Warn("removed an endpoint whose address is no longer in this node's pod CIDRs; recreate the pod",
				"endpoint", ep.ID(), "address", ep.Address)
			continue
		}
		restored, err := r.restore(r.withClaim(r.dropStaleAddress(ep)))
		if err != nil {
			return fmt.Errorf("restore endpoint %s: %w", ep.ID(), err)
		}
		if !restored {
			r.noteGone(ep)
			r.cfg.Log.Info("endpoint was deleted while the agent was down", "endpoint", ep.ID(), "address", ep.Address)
		}
	}
	if err := r.pruneForwarders(); err != nil {
		r.cfg.Log.Warn("failed to remove stale forwarders", "error", err)
	}
	if saved != nil {
		r.save()
	}
	return nil
}

// noteGone records the addresses of a saved endpoint that no longer exists.
func (r *registry) noteGone(ep identity.Endpoint) {
	r.freed.add(ep)
	for _, a := range ep.Addresses() {
		r.pools.skip(a)
	}
}

// dropStaleAddress removes a restored endpoint's second address if it is no longer
// in the node's CIDRs. An endpoint that predates the second CIDR keeps its
// single address, because a running pod is not modified.
func (r *registry) dropStaleAddress(ep identity.Endpoint) identity.Endpoint {
	if ep.Address6.IsValid() && !r.validAddress(ep.Address6) {
		r.cfg.Log.Warn("removed an endpoint address that is no longer in this node's pod CIDRs",
			"endpoint", ep.ID(), "address", ep.Address6)
		ep.Address6 = netip.Addr{}
	}
	if len(ep.Addresses()) < len(r.pools) {
		r.cfg.Log.Info("endpoint has only one IP family; recreate the pod to make it dual-stack",
			"endpoint", ep.ID(), "address", ep.Address)
	}
	return ep
}

// restore restores one endpoint. It returns false if the interface is gone. An
// error means that this is unknown, so the endpoint must not be forgotten.
func (r *registry) restore(ep identity.Endpoint) (bool, error) {
	link, ok, err := r.findLink(ep)
	if err != nil || !ok {
		return false, err
	}
	ep.IfIndex = link.IfIndex // the pod's MAC is visible only inside its namespace
	if ep.Chained || ep.HostMAC == "" {
		ep.HostMAC = link.HostMAC // another plugin may change its interface's MAC
	}
	if err := r.links.Repair(ep); err != nil {
		r.cfg.Log.Warn("failed to repair an endpoint's interface", "endpoint", ep.ID(), "error", err)
	}
	r.byID[ep.ID()] = ep
	r.take(ep)
	r.noteMissingNetNS(ep)
	number, err := r.identities.reacquire(ep)
	if err != nil {
		r.cfg.Log.Warn("failed to confirm an endpoint's identity; keeping it", "endpoint", ep.ID(), "error", err)
		number = ep.Identity
	}
	ep.Identity = number
	return true, r.insertRow(ep)
}

// tunnelAddressConflicts describes the pods whose address was later reserved as a
// tunnel address. Other pods still reach them, but the node treats the address
// as its own.
func (r *registry) tunnelAddressConflicts() (problems problem.List) {
	if !r.cfg.Encrypted || r.cfg.Node.Chained {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(r.byID)) {
		ep := r.byID[id]
		for _, a := range ep.Addresses() {
			if pool := r.pools.containing(a); pool != nil && pool.reserves(a) {
				problems = append(problems, problem.New(problem.PodNetwork,
					"endpoint %s uses %s, this node's tunnel address, so pods can reach it but the node cannot",
					id, a).
					Advise("recreate the pod").
					About(problem.Pod, id))
			}
		}
	}
	return problems
}

// save records a change that takes effect even if the disk is full. The next
// agent copes with an outdated file, as long as it lists every endpoint.
func (r *registry) save() {
	if err := r.write(statefile.Save); err != nil {
		r.cfg.Log.Warn("failed to save the endpoints; will retry", "error", err)
	}
}

func (r *registry) write(to func(path string, data []byte) error) error {
	write := func(file string, endpoints []identity.Endpoint) error {
		data, err := json.Marshal(endpoints)
		if err != nil {
			return err
		}
		return to(file, data)
	}
	r.saveFreed()

	pods, forwarders := r.byKind()
	var err error
	if !reflect.DeepEqual(forwarders, r.savedForwarders) {
		r.savedForwarders = forwarders
		if err = write(r.cfg.forwardersFile(), forwarders); err != nil {
			r.savedForwarders = []identity.Endpoint{} // equal to no result of byKind
		}
	}
	return errors.Join(err, write(r.cfg.File, pods))
}
