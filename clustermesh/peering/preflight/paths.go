package preflight

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/helmvalues"
)

// The rules for the paths between two clusters, without I/O. A connect tries them.

// Exposure describes how a cluster can be reached other than at its node IPs.
type Exposure struct {
	// LocalStore lists the etcd URLs that the cluster's own nodes use.
	LocalStore []string `json:"localStore,omitempty"`
	// PublicStore and PublicEndpoints are etcd and the peering API on the public
	// path. They default to those of the direct path.
	PublicStore     []string `json:"publicStore,omitempty"`
	PublicEndpoints []string `json:"publicEndpoints,omitempty"`
	// Transit lists the transit port as host:port. It is empty if the cluster only
	// dials out.
	Transit []string `json:"transit,omitempty"`
	// Nodes lists the node IPs, up to MaxExposedNodes.
	Nodes []netip.Addr `json:"nodes,omitempty"`
	// PublicNodes counts the nodes with a public address, and PrivateNodes the others.
	PublicNodes  int `json:"publicNodes,omitempty"`
	PrivateNodes int `json:"privateNodes,omitempty"`
}

// MaxExposedNodes keeps a cluster's description within one message.
const MaxExposedNodes = 4096

func (e Exposure) message() *rpc.Reachability {
	m := &rpc.Reachability{
		LocalStore: e.LocalStore, PublicStore: e.PublicStore, PublicEndpoints: e.PublicEndpoints, Transit: e.Transit,
		PublicNodes: uint32(e.PublicNodes), PrivateNodes: uint32(e.PrivateNodes),
	}
	for _, a := range e.Nodes {
		m.Nodes = append(m.Nodes, a.AsSlice())
	}
	return m
}

func parseExposure(m *rpc.Reachability) (Exposure, error) {
	e := Exposure{
		LocalStore: m.GetLocalStore(), PublicStore: m.GetPublicStore(), PublicEndpoints: m.GetPublicEndpoints(),
		Transit:     m.GetTransit(),
		PublicNodes: int(min(m.GetPublicNodes(), 1<<20)), PrivateNodes: int(min(m.GetPrivateNodes(), 1<<20)),
	}
	if len(m.GetNodes()) > MaxExposedNodes {
		return e, errors.New("it lists too many nodes")
	}
	for _, raw := range m.GetNodes() {
		a, ok := netip.AddrFromSlice(raw)
		if !ok {
			return e, errors.New("it lists an invalid node IP")
		}
		e.Nodes = append(e.Nodes, a)
	}
	return e, errors.Join(hostport.CheckOptional(hostport.OfStore(e.LocalStore)),
		hostport.CheckOptional(hostport.OfStore(e.PublicStore)),
		hostport.CheckOptional(e.PublicEndpoints), hostport.CheckOptional(e.Transit))
}

// On returns the side with the endpoints that it has on a path.
func (s Side) On(path identity.Path) Side {
	if !path.Indirect() {
		return s
	}
	e := s.Exposure
	s.StoreNames = nil
	for _, endpoint := range slices.Concat(e.LocalStore, s.Store) {
		s.StoreNames = append(s.StoreNames, hostport.Host(endpoint))
	}
	s.StoreNames = slices.Compact(slices.Sorted(slices.Values(s.StoreNames)))
	if path == identity.PathTransit {
		s.Store = orElse(e.LocalStore, s.Store)
	} else {
		s.Store, s.Endpoints = orElse(e.PublicStore, s.Store), orElse(e.PublicEndpoints, s.Endpoints)
	}
	return s
}

func orElse(list, fallback []string) []string {
	if len(list) > 0 {
		return list
	}
	return fallback
}

// Route returns the fields of a record that lead to the side. key is used on the
// transit path only.
func (s Side) Route(choice records.PathChoice, key records.LinkKey) records.Route {
	s = s.On(choice.Path())
	r := records.Route{Path: choice.Path(), StoreEndpoints: s.Store, Endpoints: s.Endpoints, StoreNames: s.StoreNames}
	if choice.ByTransit() {
		r.Transit = &records.Transit{
			Addresses: s.Exposure.Transit, Keys: []records.LinkKey{key}, Transport: choice.Transport(), Hub: s.Hub,
		}
	}
	return r
}

// PathObstacle returns why two clusters cannot even try an indirect path, or "".
func PathObstacle(joiner, issuer Side, choice records.PathChoice) string {
	if joiner.Hub != "" || issuer.Hub != "" {
		return hubObstacle(joiner, issuer, choice)
	}
	if !choice.Path().Indirect() {
		return ""
	}
	a := joiner.Exposure
	b := issuer.Exposure
	switch shared, overlap := sharedNode(a, b); {
	case choice.ByTransit() && len(a.Transit)+len(b.Transit) == 0:
		return fmt.Sprintf("neither %s nor %s exposes a transit port: %s",
			joiner.Info.Name, issuer.Info.Name, HowToExpose())
	case choice.ByTransit():
	case a.PublicNodes+b.PublicNodes == 0:
		return fmt.Sprintf(
			"no node of %s or %s has a public address: give the Nodes an ExternalIP, or set node.publicAddress",
			joiner.Info.Name, issuer.Info.Name)
	case overlap && a.PrivateNodes+b.PrivateNodes > 0:
		return fmt.Sprintf("both %s and %s have a node at %s, so all of their nodes need a public address",
			joiner.Info.Name, issuer.Info.Name, shared)
	}
	return ""
}

func HowToExpose() string {
	return fmt.Sprintf("expose one with %v, with transit.service in Helm, or with the setting peering.transitEndpoints",
		helmvalues.Option("transit", "loadbalancer"))
}

// sharedNode returns an IP that a node of each cluster has.
func sharedNode(a, b Exposure) (netip.Addr, bool) {
	theirs := make(map[netip.Addr]bool, len(b.Nodes))
	for _, ip := range b.Nodes {
		theirs[ip] = true
	}
	for _, ip := range a.Nodes {
		if theirs[ip] {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

// CandidatePaths returns the paths to try, best first. A forced path is returned
// even if it has an obstacle, which is then reported as a conflict.
func CandidatePaths(joiner, issuer Side, choice records.PathChoice) []records.PathChoice {
	if !choice.IsAuto() {
		return []records.PathChoice{choice}
	}
	order := []records.PathChoice{records.ChooseDirect, records.ChoosePublic, records.ChooseTransit}
	if PartlyPublic(joiner.Exposure) || PartlyPublic(issuer.Exposure) {
		// The checks sample nodes, and could miss those that are unreachable.
		order = []records.PathChoice{records.ChooseDirect, records.ChooseTransit, records.ChoosePublic}
	}
	return slices.DeleteFunc(order, func(c records.PathChoice) bool { return PathObstacle(joiner, issuer, c) != "" })
}

func PartlyPublic(e Exposure) bool { return e.PublicNodes > 0 && e.PrivateNodes > 0 }

// ShouldLead reports whether the issuer is to join the joiner's mesh, and so to
// change its gossip keys. Users otherwise swap the clusters' roles, but a token
// from a cluster that only dials out cannot be used.
func ShouldLead(joiner, issuer Side) bool {
	return PathObstacle(joiner, issuer, records.ChooseTransit) == "" && len(issuer.Others(joiner)) == 1 &&
		len(joiner.Others(issuer)) > 1
}

// ChangeObstacles returns why two clusters cannot move from one path to another. Both
// clusters check it.
func ChangeObstacles(own, peer Side, from, to records.PathChoice) []string {
	if err := CheckVersion(peer.Info); err != nil {
		return []string{err.Error()}
	}
	if from.Path() == to.Path() {
		return nil
	}
	if obstacle := cmp.Or(hubInUse(own, peer.Info.Name), PathObstacle(own, peer, to)); obstacle != "" {
		return []string{obstacle}
	}
	if to.Path().Indirect() {
		return nil
	}
	all := NodeConflicts(own, peer)
	if !own.Info.EncryptionMode().Covers(false) && !peer.Info.EncryptionMode().Covers(false) {
		all = append(all, fmt.Sprintf("traffic that is encrypted now would be plaintext on the direct path: "+
			"first set encryption.mode to inter-cluster or all in %s or %s", own.Info.Name, peer.Info.Name))
	}
	return all
}
