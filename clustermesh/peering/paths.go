package peering

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/internal/helmvalues"
)

// The rules for the paths between two clusters, without I/O. findpath.go tries them.

// PathChoice is a value of connect --path. Empty means ChooseAuto.
type PathChoice string

// The choices. ChooseAuto takes the first of direct, public and transit that works.
const (
	ChooseAuto       PathChoice = "auto"
	ChooseDirect     PathChoice = "direct"
	ChoosePublic     PathChoice = "public"
	ChooseTransit    PathChoice = "transit"
	ChooseTransitUDP PathChoice = "transit-udp"
	ChooseTransitTCP PathChoice = "transit-tcp"
)

// PathChoices lists the valid choices.
var PathChoices = []PathChoice{
	ChooseAuto, ChooseDirect, ChoosePublic, ChooseTransit, ChooseTransitUDP, ChooseTransitTCP,
}

// Check rejects an unknown choice.
func (c PathChoice) Check() error {
	if c != "" && !slices.Contains(PathChoices, c) {
		return fmt.Errorf("invalid path %.40q: use auto, direct, public, transit, transit-udp or transit-tcp",
			string(c))
	}
	return nil
}

func (c PathChoice) auto() bool { return c == "" || c == ChooseAuto }

// path returns the value stored in a record, which is empty for the direct
// path.
func (c PathChoice) path() identity.Path {
	switch c {
	case ChoosePublic:
		return identity.PathPublic
	case ChooseTransit, ChooseTransitUDP, ChooseTransitTCP:
		return identity.PathTransit
	}
	return ""
}

func (c PathChoice) byTransit() bool { return c.path() == identity.PathTransit }

func (c PathChoice) transport() string {
	_, transport, _ := strings.Cut(string(c), "-")
	return transport
}

// allows reports whether other is c or a narrower choice.
func (c PathChoice) allows(other PathChoice) bool {
	return c.auto() || c == other || (c == ChooseTransit && other.byTransit())
}

// narrowed returns the choice that satisfies both, if there is one.
func (c PathChoice) narrowed(other PathChoice) (PathChoice, bool) {
	if c.allows(other) {
		return other, true
	}
	return c, other.allows(c)
}

// Choice returns the narrowest choice that the record's path satisfies.
func (p *Peer) Choice() PathChoice {
	switch {
	case !p.Path.Indirect():
		return ChooseDirect
	case p.Transit != nil && p.Transit.Transport != "":
		return ChooseTransit + "-" + PathChoice(p.Transit.Transport)
	}
	return PathChoice(p.Path)
}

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

func (e Exposure) message() *Reachability {
	m := &Reachability{
		LocalStore: e.LocalStore, PublicStore: e.PublicStore, PublicEndpoints: e.PublicEndpoints, Transit: e.Transit,
		PublicNodes: uint32(e.PublicNodes), PrivateNodes: uint32(e.PrivateNodes),
	}
	for _, a := range e.Nodes {
		m.Nodes = append(m.Nodes, a.AsSlice())
	}
	return m
}

func (m *Reachability) exposure() (Exposure, error) {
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
	return e, errors.Join(checkOptionalEndpoints(storeHostPorts(e.LocalStore)),
		checkOptionalEndpoints(storeHostPorts(e.PublicStore)),
		checkOptionalEndpoints(e.PublicEndpoints), checkOptionalEndpoints(e.Transit))
}

// on returns the side with the endpoints that it has on a path.
func (s side) on(path identity.Path) side {
	if !path.Indirect() {
		return s
	}
	e := s.exposure
	s.storeNames = nil
	for _, endpoint := range slices.Concat(e.LocalStore, s.store) {
		s.storeNames = append(s.storeNames, hostOf(endpoint))
	}
	s.storeNames = slices.Compact(slices.Sorted(slices.Values(s.storeNames)))
	if path == identity.PathTransit {
		s.store = orElse(e.LocalStore, s.store)
	} else {
		s.store, s.endpoints = orElse(e.PublicStore, s.store), orElse(e.PublicEndpoints, s.endpoints)
	}
	return s
}

func orElse(list, fallback []string) []string {
	if len(list) > 0 {
		return list
	}
	return fallback
}

// setPath points a record at a cluster. key is used on the transit path only.
func (p *Peer) setPath(choice PathChoice, to side, key LinkKey) {
	to = to.on(choice.path())
	p.Path = choice.path()
	p.Transit = nil
	p.StoreEndpoints = to.store
	p.Endpoints = to.endpoints
	p.StoreNames = to.storeNames
	if choice.byTransit() {
		p.Transit = &Transit{
			Addresses: to.exposure.Transit, Keys: []LinkKey{key}, Transport: choice.transport(), Hub: to.hub,
		}
	}
}

// pathObstacle returns why two clusters cannot even try an indirect path, or "".
func pathObstacle(joiner, issuer side, choice PathChoice) string {
	if joiner.hub != "" || issuer.hub != "" {
		return hubObstacle(joiner, issuer, choice)
	}
	if !choice.path().Indirect() {
		return ""
	}
	a := joiner.exposure
	b := issuer.exposure
	switch shared, overlap := sharedNode(a, b); {
	case choice.byTransit() && len(a.Transit)+len(b.Transit) == 0:
		return fmt.Sprintf("neither %s nor %s exposes a transit port: %s",
			joiner.info.Name, issuer.info.Name, howToExpose())
	case choice.byTransit():
	case a.PublicNodes+b.PublicNodes == 0:
		return fmt.Sprintf(
			"no node of %s or %s has a public address: give the Nodes an ExternalIP, or set node.publicAddress",
			joiner.info.Name, issuer.info.Name)
	case overlap && a.PrivateNodes+b.PrivateNodes > 0:
		return fmt.Sprintf("both %s and %s have a node at %s, so all of their nodes need a public address",
			joiner.info.Name, issuer.info.Name, shared)
	}
	return ""
}

const orUseHub = "; or connect through a third cluster that has one: see clustermesh hub allow --help"

func howToExpose() string {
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

// candidatePaths returns the paths to try, best first. A forced path is returned
// even if it has an obstacle, which is then reported as a conflict.
func candidatePaths(joiner, issuer side, choice PathChoice) []PathChoice {
	if !choice.auto() {
		return []PathChoice{choice}
	}
	order := []PathChoice{ChooseDirect, ChoosePublic, ChooseTransit}
	if partlyPublic(joiner.exposure) || partlyPublic(issuer.exposure) {
		// The checks sample nodes, and could miss those that are unreachable.
		order = []PathChoice{ChooseDirect, ChooseTransit, ChoosePublic}
	}
	return slices.DeleteFunc(order, func(c PathChoice) bool { return pathObstacle(joiner, issuer, c) != "" })
}

func partlyPublic(e Exposure) bool { return e.PublicNodes > 0 && e.PrivateNodes > 0 }

// shouldLead reports whether the issuer is to join the joiner's mesh, and so to
// change its gossip keys. Users otherwise swap the clusters' roles, but a token
// from a cluster that only dials out cannot be used.
func shouldLead(joiner, issuer side) bool {
	return pathObstacle(joiner, issuer, ChooseTransit) == "" && len(issuer.others(joiner)) == 1 &&
		len(joiner.others(issuer)) > 1
}

// NoPathError means that two clusters cannot reach each other. Nothing was changed.
type NoPathError struct {
	// Err describes the attempts, and Advice the ports to open or expose.
	Err    error
	Advice string
}

func (e *NoPathError) Error() string {
	if e.Advice == "" {
		return e.Err.Error()
	}
	return e.Err.Error() + "; " + e.Advice
}

func (e *NoPathError) Unwrap() error { return e.Err }

// tokenAdvice returns the fix for when none of a token's addresses responds.
func tokenAdvice(own side, t Token) string {
	switch {
	case len(t.Transit) > 0:
		return fmt.Sprintf("allow TCP, and if possible UDP, from this cluster to %s", strings.Join(t.Transit, " or "))
	case len(own.exposure.Transit) > 0:
		return fmt.Sprintf("cluster %s exposes no transit port, but this cluster does: create the token here, in %s, "+
			"and run connect in %[1]s",
			t.Cluster, own.info.Name)
	}
	return "if the clusters' nodes cannot reach each other, one cluster needs a transit port: " + howToExpose() +
		", and create the token in that cluster" + orUseHub
}

// pathAdvice returns the fix for when the issuer responds but no path works.
func pathAdvice(joiner, issuer side, choice PathChoice) string {
	if !choice.auto() {
		return ""
	}
	if obstacle := pathObstacle(joiner, issuer, ChooseTransit); obstacle != "" {
		return "transit nodes would avoid that, but " + obstacle
	}
	return "allow TCP, and if possible UDP, to " + strings.Join(slices.Concat(issuer.exposure.Transit,
		joiner.exposure.Transit), " or ")
}
