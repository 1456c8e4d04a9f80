package preflight

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/identity/pki"
)

// This file converts between API messages and this package's types. Input from
// other clusters is validated here, and only here.

func ClusterMessage(c identity.ClusterInfo) *rpc.Cluster {
	m := &rpc.Cluster{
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

func ParseCluster(m *rpc.Cluster) (c identity.ClusterInfo, err error) {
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

func (k KnownPeer) Message() *rpc.Known {
	return &rpc.Known{
		Cluster: ClusterMessage(k.Info), State: string(k.State), Since: k.Since.UnixMilli(), Replaceable: k.Replaceable,
		Introduced: k.Introduced, Authority: k.Authority[:],
		ByTransit: k.ByTransit, Declared: k.Declared,
	}
}

func ParseKnown(m *rpc.Known) (k KnownPeer, err error) {
	if k.Info, err = ParseCluster(m.GetCluster()); err != nil {
		return k, err
	}
	if len(m.GetAuthority()) != len(k.Authority) {
		return k, errors.New("a peer's CA fingerprint has the wrong length")
	}
	copy(k.Authority[:], m.GetAuthority())
	k.State = records.State(m.GetState())
	switch k.State {
	case records.Joining, records.Connected, records.Left:
	default:
		return k, errors.New("the state of a peer is unknown")
	}
	k.Since, k.Replaceable, k.Introduced = time.UnixMilli(m.GetSince()).UTC(), m.GetReplaceable(), m.GetIntroduced()
	k.ByTransit, k.Declared = m.GetByTransit(), m.GetDeclared()
	return k, nil
}

func (s Side) Message() *rpc.Side {
	m := &rpc.Side{
		Protocol: s.Protocol, Mesh: s.Mesh, Cluster: ClusterMessage(s.Info),
		Authority: s.AuthorityPEM, StoreEndpoints: s.Store,
		Endpoints: s.Endpoints, Ring: s.Ring, Requires: s.Requires,
		Restricted: s.Restricted, Restricts: restrictsPeers, Reachability: s.Exposure.message(),
		Path: string(s.Path), Leads: s.Leads,
	}
	m.MergeId = s.MergeID
	for _, k := range s.Peers {
		m.Peers = append(m.Peers, k.Message())
	}
	return m
}

// ParseSide parses and validates a cluster's description.
func ParseSide(m *rpc.Side) (s Side, err error) {
	s = Side{
		Protocol: m.GetProtocol(), Mesh: m.GetMesh(), Store: m.GetStoreEndpoints(), Endpoints: m.GetEndpoints(),
		Ring: m.GetRing(), Requires: m.GetRequires(),
	}
	s.Restricted = m.GetRestricted()
	s.Path, s.Leads = records.PathChoice(m.GetPath()), m.GetLeads()
	s.MergeID = m.GetMergeId()
	if err := s.Path.Check(); err != nil {
		return s, err
	}
	if s.Exposure, err = parseExposure(m.GetReachability()); err != nil {
		return s, fmt.Errorf("its addresses: %w", err)
	}
	if s.Info, err = ParseCluster(m.GetCluster()); err != nil {
		return s, err
	}
	if err := tokens.CheckMesh(s.Mesh); err != nil {
		return s, err
	}
	if err := hostport.CheckStore(s.Store); err != nil {
		return s, fmt.Errorf("its etcd: %w", err)
	}
	if err := hostport.CheckList(s.Endpoints); err != nil {
		return s, fmt.Errorf("its API: %w", err)
	}
	authority, err := pki.ParseAuthorityCert(m.GetAuthority())
	if err != nil {
		return s, fmt.Errorf("its CA: %w", err)
	}
	s.Authority, s.AuthorityPEM = pki.FingerprintOf(authority), pki.EncodeCert(authority)
	if len(m.GetPeers()) > records.MaxPeers || len(s.Requires) > identity.MaxCapabilities {
		return s, errors.New("it lists too many peers or requirements")
	}
	for i, capability := range s.Requires {
		s.Requires[i] = nodelink.Sanitize(capability)
	}
	for _, p := range m.GetPeers() {
		k, err := ParseKnown(p)
		if err != nil {
			return s, fmt.Errorf("one of its peers: %w", err)
		}
		s.Peers = append(s.Peers, k)
	}
	return s, nil
}

// noPodCIDR stands for an empty list. It is reserved for documentation (RFC
// 5737).
var noPodCIDR = netip.MustParsePrefix("198.51.100.248/29")

func sentPodCIDRs(c identity.ClusterInfo) []netip.Prefix {
	switch {
	case !c.ByAddress():
		return c.PodCIDRs
	case len(c.PodCIDRs) == 0:
		return []netip.Prefix{noPodCIDR}
	}
	return c.PodCIDRs[:min(len(c.PodCIDRs), identity.MaxPodCIDRs)]
}

func receivedPodCIDRs(c identity.ClusterInfo) []netip.Prefix {
	if c.ByAddress() && slices.Equal(c.PodCIDRs, []netip.Prefix{noPodCIDR}) {
		return nil
	}
	return c.PodCIDRs
}

// PathMessage leaves out the cluster's peers, which an isolated peer must not learn.
func (s Side) PathMessage(path records.PathChoice) *rpc.Side {
	s.Peers = nil
	s.Path = path
	return s.Message()
}
