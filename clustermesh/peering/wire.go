package peering

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/internal/nodelink"
	"causeway/identity"
	"causeway/identity/pki"
)

// This file converts between API messages and this package's types. Input from
// other clusters is validated here, and only here.

func clusterMessage(c identity.ClusterInfo) *Cluster {
	m := &Cluster{
		Name: c.Name, Id: uint32(c.ID), Encryption: string(c.Encryption), Version: c.Version,
		Capabilities: c.Capabilities,
	}
	m.VxlanPort = uint32(c.VXLANPort)
	for _, p := range sentPodCIDRs(c) {
		m.PodCidrs = append(m.PodCidrs, p.String())
	}
	for _, p := range c.DeclaredCIDRs {
		m.DeclaredCidrs = append(m.DeclaredCidrs, p.String())
	}
	for _, p := range c.ServiceCIDRs {
		m.ServiceCidrs = append(m.ServiceCidrs, p.String())
	}
	return m
}

func parseCluster(m *Cluster) (c identity.ClusterInfo, err error) {
	if m.GetId() > 255 {
		return c, fmt.Errorf("cluster ID %d is not 1 to 255", m.GetId())
	}
	if m.GetVxlanPort() > math.MaxUint16 {
		return c, fmt.Errorf("invalid VXLAN port %d", m.GetVxlanPort())
	}
	c = identity.ClusterInfo{
		Name: m.GetName(), ID: identity.ClusterID(m.GetId()), Version: m.GetVersion(),
		Capabilities: m.GetCapabilities(),
		Encryption:   identity.Encryption(m.GetEncryption()), VXLANPort: uint16(m.GetVxlanPort()),
	}
	for _, text := range m.GetServiceCidrs() {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return c, errors.New("invalid service CIDR")
		}
		c.ServiceCIDRs = append(c.ServiceCIDRs, p)
	}
	for _, text := range m.GetPodCidrs() {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return c, errors.New("invalid pod CIDR")
		}
		c.PodCIDRs = append(c.PodCIDRs, p)
	}
	for _, text := range m.GetDeclaredCidrs() {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return c, errors.New("invalid declared pod CIDR")
		}
		c.DeclaredCIDRs = append(c.DeclaredCIDRs, p)
	}
	c.PodCIDRs = receivedPodCIDRs(c)
	return c, identity.CheckCluster(c)
}

func (k knownPeer) message() *Known {
	return &Known{
		Cluster: clusterMessage(k.info), State: string(k.state), Since: k.since.UnixMilli(), Replaceable: k.replaceable,
		Introduced: k.introduced, Authority: k.authority[:],
		ByTransit: k.byTransit, Declared: k.declared,
	}
}

func parseKnown(m *Known) (k knownPeer, err error) {
	if k.info, err = parseCluster(m.GetCluster()); err != nil {
		return k, err
	}
	if len(m.GetAuthority()) != len(k.authority) {
		return k, errors.New("a peer's CA fingerprint has the wrong length")
	}
	copy(k.authority[:], m.GetAuthority())
	k.state = State(m.GetState())
	switch k.state {
	case Joining, Connected, Left:
	default:
		return k, errors.New("the state of a peer is unknown")
	}
	k.since, k.replaceable, k.introduced = time.UnixMilli(m.GetSince()).UTC(), m.GetReplaceable(), m.GetIntroduced()
	k.byTransit, k.declared = m.GetByTransit(), m.GetDeclared()
	return k, nil
}

func (s side) message() *Side {
	m := &Side{
		Protocol: s.protocol, Mesh: s.mesh, Cluster: clusterMessage(s.info), Authority: s.pem, StoreEndpoints: s.store,
		Endpoints: s.endpoints, Ring: s.ring, Requires: s.requires,
		Restricted: s.restricted, Restricts: restrictsPeers, Reachability: s.exposure.message(),
		Path: string(s.path), Leads: s.leads,
	}
	m.MergeId = s.mergeID
	for _, k := range s.peers {
		m.Peers = append(m.Peers, k.message())
	}
	return m
}

// maxPeers is the maximum number of peers, limited by the range of cluster IDs.
const maxPeers = 255

// parseSide parses and validates a cluster's description.
func parseSide(m *Side) (s side, err error) {
	s = side{
		protocol: m.GetProtocol(), mesh: m.GetMesh(), store: m.GetStoreEndpoints(), endpoints: m.GetEndpoints(),
		ring: m.GetRing(), requires: m.GetRequires(),
	}
	s.restricted = m.GetRestricted()
	s.path, s.leads = PathChoice(m.GetPath()), m.GetLeads()
	s.mergeID = m.GetMergeId()
	if err := s.path.Check(); err != nil {
		return s, err
	}
	if s.exposure, err = parseExposure(m.GetReachability()); err != nil {
		return s, fmt.Errorf("its addresses: %w", err)
	}
	if s.info, err = parseCluster(m.GetCluster()); err != nil {
		return s, err
	}
	if err := checkMesh(s.mesh); err != nil {
		return s, err
	}
	if err := checkStoreEndpoints(s.store); err != nil {
		return s, fmt.Errorf("its etcd: %w", err)
	}
	if err := checkEndpoints(s.endpoints); err != nil {
		return s, fmt.Errorf("its API: %w", err)
	}
	authority, err := pki.ParseAuthorityCert(m.GetAuthority())
	if err != nil {
		return s, fmt.Errorf("its CA: %w", err)
	}
	s.authority, s.pem = pki.FingerprintOf(authority), certPEM(authority.Raw)
	if len(m.GetPeers()) > maxPeers || len(s.requires) > identity.MaxCapabilities {
		return s, errors.New("it lists too many peers or requirements")
	}
	for i, capability := range s.requires {
		s.requires[i] = nodelink.Sanitize(capability)
	}
	for _, p := range m.GetPeers() {
		k, err := parseKnown(p)
		if err != nil {
			return s, fmt.Errorf("one of its peers: %w", err)
		}
		s.peers = append(s.peers, k)
	}
	return s, nil
}

// ringOf returns a hash that identifies a keyring's primary key without
// revealing it.
func ringOf(r gossip.Ring) []byte {
	if len(r.Keys) == 0 {
		return nil
	}
	sum := sha256.Sum256(append([]byte("causeway gossip ring\n"), r.Keys[0]...))
	return sum[:]
}

// checkKeys rejects invalid gossip keys.
func checkKeys(keys [][]byte) error {
	if len(keys) == 0 || len(keys) > 8 {
		return fmt.Errorf("it sent %d gossip keys instead of 1 to 8", len(keys))
	}
	for _, key := range keys {
		if len(key) != 32 || bytes.Count(key, []byte{0}) == len(key) {
			return errors.New("it sent an invalid gossip key")
		}
	}
	return nil
}

func checkMessage(c Check) *CheckResult {
	return &CheckResult{
		Name: c.Name, From: c.From, To: c.To, Target: nodelink.Sanitize(c.Target), Outcome: string(c.Outcome),
		Detail: nodelink.Sanitize(c.Detail), Cause: nodelink.Sanitize(c.Cause), Took: int64(c.Took),
	}
}

// parseCheck converts a peer's check result. It sets From and To itself, regardless
// of the message.
func parseCheck(m *CheckResult, by, toward string) Check {
	c := Check{
		Name: nodelink.Sanitize(m.GetName()), From: by, To: toward, Target: nodelink.Sanitize(m.GetTarget()),
		Detail:  nodelink.Sanitize(m.GetDetail()),
		Cause:   nodelink.Sanitize(m.GetCause()),
		Outcome: Failed, Took: max(0, time.Duration(m.GetTook())),
	}
	if o := Outcome(m.GetOutcome()); o == OK || o == Skipped {
		c.Outcome = o
	}
	return c
}
