package policies

import (
	"net/netip"

	"causeway/datapath"
	"causeway/identity"
	"causeway/policy"
)

// KernelMaps is the part of datapath.Policies that the enforcer uses; the
// methods are documented there. Tests substitute a fake that checks each write
// and injects failures.
type KernelMaps interface {
	// Loaded reports whether this agent or an earlier one has called Open.
	Loaded() bool
	Open() error

	PutSet(*policy.Set) error
	PutRanges(index *policy.Index, keep func(policy.ID) bool) error
	PutPodCIDRs(index *policy.Index, cidrs []netip.Prefix, keep func(policy.ID) bool) error
	PutIdentity(n identity.Number, peers []policy.ID, keep func(policy.ID) bool) error
	AddPeers(peers []policy.ID, to func(identity.Number) bool) error
	PutNodeAddresses(map[netip.Addr]identity.Number) error
	PutAuthRoles(roles map[identity.Number]datapath.AuthRole, replace bool) error
	PutOrigins(datapath.Origins) error
	PutAskedNodes(nodes map[netip.Addr]datapath.AskedNode, replace bool) error
	AsksNodes() bool
	CacheAnswers() error
	Readmit(map[int]map[policy.ID]policy.Pattern) error
	Move(datapath.Subject) error
	Attach(ifindex int) error

	Prune(isPod func(ifindex int) bool) error
	PruneIdentities(gone func(identity.Number) bool) error

	PeersInUse() map[policy.ID]bool
	PodCIDRs() []netip.Prefix
	Resolved(pod netip.Addr) (map[netip.Addr][]string, error)
	HostAddresses() ([]netip.Addr, error)
	NeedsFrontends() bool
	HasCiliumInterface() bool
}

type bpfMaps struct{ *datapath.Policies }

func (m bpfMaps) Loaded() bool { return m.View() != nil }

func (m bpfMaps) CacheAnswers() error { return m.View().CacheAnswers() }

func (m bpfMaps) Readmit(patterns map[int]map[policy.ID]policy.Pattern) error {
	return m.View().Readmit(patterns)
}

func (m bpfMaps) Resolved(pod netip.Addr) (map[netip.Addr][]string, error) {
	if v := m.View(); v != nil {
		return v.Resolved(pod)
	}
	return nil, nil
}
