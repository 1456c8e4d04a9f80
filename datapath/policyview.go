package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/policy"
)

// PolicyView gives access to the policy maps. It lets the proxy evaluate the
// same state as the kernel, without an agent. It is safe for concurrent use.
type PolicyView struct {
	all           map[string]*ebpf.Map
	endpoints     table[bpfEndpointKey, bpfEndpoint]
	addresses     table[bpfAddressKey, bpfAddress]
	nodes         table[bpfNodeKey, bpfNode]
	subjects      table[uint32, judgeSubject]
	rules         table[judgeRuleKey, judgeEffect]
	classes       table[judgeClassKey, uint64]
	peers         table[uint32, uint64]
	ranges        table[bpfAddressKey, uint64]
	podCIDRs      table[bpfAddressKey, uint64]
	named         nameTable[judgeNamedKey, judgeNamed]
	detours       connEntries[judgeLinkTuple, judgeDetour]
	conns         connEntries[judgeLinkTuple, judgeConnection]
	nodeAddresses table[bpfIpAddr, uint32]
	denials       table[bpfSightingKey, bpfFlow]
	answers       nameTable[answerKey, uint32]
	counters      nameCounters
	epochs        table[uint32, uint64]

	pinDir  string
	connDir *os.File
	lazy    lazyMaps

	writeMu sync.Mutex
}

// OpenPolicyView opens the maps that an agent has pinned.
func OpenPolicyView(pinDir string) (*PolicyView, error) {
	v := &PolicyView{pinDir: pinDir, all: map[string]*ebpf.Map{}}
	v.lazy = lazyMaps{
		namedMap:        newLazyPolicyMap(pinDir, namedMap),
		detoursMap:      newLazyPolicyMap(pinDir, detoursMap),
		answersMap:      newLazyMap(pinDir, answersSpec()),
		nameCountersMap: newLazyMap(pinDir, nameCountersSpec()),
	}
	v.detours.first.m = v.lazy[detoursMap]
	v.initNames()
	for name, into := range map[string]*kernelMap{
		bpfMapEndpoints: &v.endpoints.m, bpfMapAddresses: &v.addresses.m, bpfMapNodes: &v.nodes.m,
		judgeMapPolicySubjects: &v.subjects.m, judgeMapPolicyRules: &v.rules.m,
		judgeMapPolicyClasses: &v.classes.m,
		judgeMapPolicyPeers:   &v.peers.m, judgeMapPolicyRanges: &v.ranges.m,
		judgeMapPolicyNamedSlot: new(kernelMap), judgeMapPolicyDetoursSlot: new(kernelMap),
		judgeMapPolicyDenials: &v.denials.m, judgeMapPolicyConnsSlot: new(kernelMap),
		judgeMapPolicyNodes: &v.nodeAddresses.m, judgeMapPolicyPodCidrs: &v.podCIDRs.m,
		bpfMapPolicyEpoch: &v.epochs.m,
	} {
		m, err := loadPinnedTable(pinDir, name, nil)
		if err != nil {
			return nil, errors.Join(err, v.Close())
		}
		v.all[name], *into = m, m
	}

	if err := v.openConnDir(); err != nil {
		return nil, errors.Join(err, v.Close())
	}
	return v, nil
}

// loadPinnedTable opens a map under either of the names that it may be pinned with.
func loadPinnedTable(pinDir, name string, opts *ebpf.LoadPinOptions) (*ebpf.Map, error) {
	m, err := ebpf.LoadPinnedMap(filepath.Join(pinDir, name+largeSuffix), opts)
	if errors.Is(err, fs.ErrNotExist) {
		m, err = ebpf.LoadPinnedMap(filepath.Join(pinDir, name), opts)
	}
	if err != nil {
		return nil, fmt.Errorf("opening map %s in %s: %w", name, pinDir, err)
	}
	return m, nil
}

// Close releases the file descriptors. The maps stay pinned.
func (v *PolicyView) Close() (err error) {
	err = errors.Join(v.counters.close(), v.lazy.each((*lazyMap).Close))
	if v.connDir != nil {
		err = errors.Join(err, v.connDir.Close())
	}
	for _, m := range v.all {
		err = errors.Join(err, m.Close())
	}
	return err
}

func (v *PolicyView) endpoint(a netip.Addr) (bpfEndpoint, bool, error) {
	return v.endpoints.get(bpfEndpointKey{Address: toIP(a), Cluster: addressSpace})
}

// Detour returns the original connection behind one that was redirected to the
// proxy. from is its source, and at the node's pod network IP that received it.
func (v *PolicyView) Detour(
	from netip.AddrPort, at netip.Addr, protocol policy.Protocol,
) (s policy.Flow, err error) {
	ep, _, err := v.endpoint(from.Addr())
	if err != nil {
		return s, err
	}

	answers := judgeNatTuple{
		Src: toIP(at), Sport: toBE16(policy.DetourPort), Dst: toIP(from.Addr()),
		Dport:    toBE16(from.Port()),
		Protocol: uint8(protocol),
	}
	d, ok, err := v.detours.get(judgeLinkTuple{Tuple: answers, Link: ep.Ifindex})
	if !ok {
		return s, cmp.Or(err, fmt.Errorf("no policy redirected %s to the proxy", from))
	}

	q := d.Connection.Question
	s = policy.Flow{
		Direction: policy.Direction(q.Direction), Pod: from.Addr(),
		Peer:         bpfIpAddr(q.Peer.Address).addr(),
		PeerIdentity: identity.Number(q.Identity), Protocol: protocol, Port: q.Port, Began: q.Began,
	}
	if s.Direction == policy.Ingress {
		s.Began, s.Source = q.Began&^(sourceFlags|senderFlags|sourceChecked), q.Began&sourceFlags
		setSenderFlags(&s, q.Began)
	}
	return s, nil
}

// isDetoured reports whether a policy sends a local pod's TCP connection through
// the proxy. v may be nil.
func (v *PolicyView) isDetoured(from, to netip.AddrPort) bool {
	if v == nil {
		return false
	}
	ep, _, _ := v.endpoint(from.Addr())
	sent := judgeNatTuple{
		Src: toIP(from.Addr()), Sport: toBE16(from.Port()), Dst: toIP(to.Addr()),
		Dport:    toBE16(to.Port()),
		Protocol: unix.IPPROTO_TCP,
	}
	_, ok, _ := v.detours.get(judgeLinkTuple{Tuple: sent, Link: ep.Ifindex})
	return ok
}

// Standing looks up a connection's rule sets and matching peers, as ruleset_evaluate
// in bpf/lib/policy_rules.h does. It fills in the identities that s lacks. If its
// PodIdentity is identity.Host, the subject is the node's host firewall.
func (v *PolicyView) Standing(s *policy.Flow) (st policy.Standing, err error) {
	ep, ok, err := v.endpoint(s.Pod)
	ofNode := !ok && err == nil && s.PodIdentity == identity.Host
	if ofNode {
		ep = bpfEndpoint{Ifindex: NodeLink, Identity: uint32(identity.Host)}
	} else if !ok {
		return st, err
	}

	subject, ok, err := v.subjects.get(ep.Ifindex)
	if !ok {
		return st, err
	}

	st.Set, st.Audited, s.PodIdentity = policy.ID(subject.Set), policy.ID(subject.Audited), identity.Number(ep.Identity)
	named := s.PeerIdentity
	if st.Authenticated, err = v.locate(s); err != nil {
		return st, err
	}

	if s.Masqueraded {
		s.PeerIdentity = named // Its address may be a node's.
	}

	if ofNode && s.PeerIdentity == identity.Host {
		return policy.Standing{}, nil // A node always reaches itself.
	}

	st.Authenticated = st.Authenticated && s.Source&sourceUnverified == 0
	st.Peers, err = v.peersOf(s, ep.Ifindex, subject.Set)
	if err != nil || !s.Masqueraded {
		return st, err
	}

	st.Masqueraded = true
	st.Claimed = s.Claimed || s.PeerIdentity == identity.RemoteNode
	external, err := v.externalize(*s)
	if err != nil {
		return st, err
	}
	st.External, err = v.peersOf(&external, ep.Ifindex, subject.Set)
	return st, err
}

// externalize returns a masqueraded pod as an external client, as question_externalize
// in bpf/lib/policy_clients.h does.
func (v *PolicyView) externalize(s policy.Flow) (policy.Flow, error) {
	s.PeerIdentity = identity.World
	s.Masqueraded = false
	s.Claimed = false
	address, _, err := v.addresses.get(hostPrefixKey(s.Peer))
	switch {
	case err != nil:
	case s.Source&sourceHidden == 0:
		s.Peer, err = masqueradedAs(&v.addresses, s.Peer, address)
	case identity.Number(address.Identity) == identity.RemoteNode:
		s.Source &^= sourceHidden
	}
	return s, err
}

// masqueradedAs returns the address that servers see for a peer's pod with an entry, as
// peer_client_masquerade in bpf/lib/peer_clients.h does.
func masqueradedAs(
	addresses *table[bpfAddressKey, bpfAddress], pod netip.Addr, entry bpfAddress,
) (netip.Addr, error) {
	node := entry.Tunnel.addr()
	if entry.Kind != uint8(bpfAddressKindADDRESS_REMOTE) {
		return pod, nil
	}

	own, _, err := addresses.get(hostPrefixKey(node))
	if own.Owner != entry.Owner || identity.Number(own.Identity) != identity.RemoteNode {
		return pod, err
	}
	if node.Is4() == pod.Is4() {
		return node, nil
	}

	other, ok, err := addresses.get(otherFamilyKey(node))
	if !ok {
		return pod, err
	}
	return other.Tunnel.addr(), nil
}

// Generation returns a number that changes after a pod's rule sets have.
func (v *PolicyView) Generation() (uint64, error) {
	epoch, _, err := v.epochs.get(0)
	return epoch, err
}

// SetsOf returns only the rule sets of a pod's Standing, with a fifth of the lookups.
func (v *PolicyView) SetsOf(pod netip.Addr) (policy.Standing, error) {
	ep, ok, err := v.endpoint(pod)
	if !ok {
		return policy.Standing{}, err
	}
	subject, _, err := v.subjects.get(ep.Ifindex)
	return policy.Standing{Set: policy.ID(subject.Set), Audited: policy.ID(subject.Audited)}, err
}

func hostPrefixKey(a netip.Addr) bpfAddressKey { return toPrefixKey(netip.PrefixFrom(a, a.BitLen())) }

// locate fills in a peer's identity, and reports whether that is authenticated.
func (v *PolicyView) locate(s *policy.Flow) (authenticated bool, err error) {
	address, inMesh, err := v.addresses.get(hostPrefixKey(s.Peer))
	if !inMesh && err == nil {
		var node uint32
		node, _, err = v.nodeAddresses.get(toIP(s.Peer))
		s.PeerIdentity = cmp.Or(s.PeerIdentity, identity.Number(node))
	}

	if !inMesh {
		s.PeerIdentity = cmp.Or(s.PeerIdentity, identity.World)
		return false, err
	}

	s.PeerIdentity = cmp.Or(s.PeerIdentity, identity.Number(address.Identity))
	node, _, err := v.nodes.get(bpfNodeKey{Address: address.Tunnel})
	encrypted := node.Mode == uint8(bpfNodeModeNODE_WIREGUARD) && node.Flags&uint8(bpfNodeFlagNODE_EITHER) == 0
	return !s.PeerIdentity.Reserved() && (encrypted || address.Kind == uint8(bpfAddressKindADDRESS_LOCAL)), err
}

func (v *PolicyView) peersOf(
	s *policy.Flow, link uint32, set uint64,
) (peers []policy.ID, err error) {
	byIdentity, known, err := v.peers.get(uint32(s.PeerIdentity))
	if !known && err == nil {
		byIdentity, _, err = v.peers.get(uint32(identity.Unknown))
	}

	peers, byAddress, errAddress := v.addressPeers(s, set)
	names, _, errNames := v.named.get(judgeNamedKey{Link: link, Address: toIP(s.Peer)})
	if err := errors.Join(err, errAddress, errNames); err != nil {
		return nil, err
	}

	for _, class := range []uint64{byIdentity, byAddress} {
		for key := (judgeClassKey{Id: class}); class != 0; key.Index++ {
			peer, more, err := v.classes.get(key)
			if err != nil {
				return nil, err
			}
			if !more {
				break
			}
			peers = append(peers, policy.ID(peer))
		}
	}

	began := cmp.Or(s.Began, uint32(uptime().Seconds()))
	for i, until := range names.Until {
		if until > began {
			peers = append(peers, policy.ID(names.Peers[i]))
		}
	}

	if s.PeerIdentity != identity.World {
		peers = slices.DeleteFunc(peers, func(id policy.ID) bool { return id&policy.Outside != 0 })
	}
	return peers, nil
}

// Flags of policy.Flow.Source, as in bpf/lib/policy_rules.h.
const (
	sourceHidden     = 1 << 31
	sourceRelayed    = 1 << 30
	sourceUnverified = 1 << 29
	sourceCarried    = 1 << 28
	sourceChecked    = 1 << 25
	sourceFlags      = sourceHidden | sourceRelayed | sourceUnverified | sourceCarried
)

// The flags of a sender, as in bpf/lib/identity.h.
const senderFlags = identity.Masqueraded | identity.Claimed

func setSenderFlags(s *policy.Flow, sender uint32) {
	s.Masqueraded = sender&identity.Masqueraded != 0
	s.Claimed = sender&identity.Claimed != 0
}

// senderOf returns the other end's identity with its flags.
func senderOf(s policy.Flow) uint32 {
	sender := uint32(s.PeerIdentity)
	if s.Masqueraded {
		sender |= identity.Masqueraded
	}
	if s.Claimed {
		sender |= identity.Claimed
	}
	return sender
}

// addressPeers returns the peers and the class that match the other end by address.
func (v *PolicyView) addressPeers(
	s *policy.Flow, set uint64,
) (peers []policy.ID, class uint64, err error) {
	id := policy.HiddenPeer(s.Peer)
	hidden := s.Direction == policy.Ingress && (s.Source&sourceHidden != 0 || s.PeerIdentity == identity.Ingress)
	if hidden && policy.ID(set) != policy.NoSet { // See sum_add_hidden.
		key := judgeRuleKey{
			PrefixLen: rulePrefixBits, Direction: uint32(policy.Ingress), Set: set,
			Peer: uint64(id),
		}
		if _, hidden, err = v.rules.get(key); err != nil {
			return nil, 0, err
		}
	}

	if !hidden {
		class, _, err = v.ranges.get(hostPrefixKey(s.Peer))
		return nil, class, err
	}

	if !s.PeerIdentity.Reserved() && s.Source&sourceRelayed == 0 {
		class, _, err = v.podCIDRs.get(hostPrefixKey(s.Peer))
	}
	return []policy.ID{id, id | policy.Outside}, class, err
}

// Deny records a denial in the same map as the BPF programs.
func (v *PolicyView) Deny(s policy.Flow, how policy.Denial) error {
	key := bpfSightingKey{
		Pod: toIP(s.Pod), Peer: toIP(s.Peer), PodIdentity: uint32(s.PodIdentity),
		PeerIdentity: senderOf(s),
		Port:         s.Port, Protocol: uint8(s.Protocol), Direction: uint8(s.Direction),
		Denial: uint32(how),
	}
	v.writeMu.Lock()
	defer v.writeMu.Unlock()
	before, _, err := v.denials.get(key)
	if err != nil {
		return err
	}
	return v.denials.write(key, bpfFlow{Count: before.Count + 1, Last: uint64(uptime())})
}

// Denials returns recent denials in no particular order.
func (v *PolicyView) Denials() ([]policy.Seen, error) { return listFlows(&v.denials) }

func listFlows(t *table[bpfSightingKey, bpfFlow]) (all []policy.Seen, err error) {
	start := time.Now().Add(-uptime())
	for k, v := range t.all(&err) {
		seen := policy.Seen{
			Denial: policy.Denial(k.Denial), Count: v.Count, Last: start.Add(time.Duration(v.Last)),
			Direction: policy.Direction(k.Direction), Pod: k.Pod.addr(), Peer: k.Peer.addr(),
			PodIdentity:  identity.Number(k.PodIdentity),
			PeerIdentity: identity.Number(k.PeerIdentity &^ senderFlags),
			Protocol:     policy.Protocol(k.Protocol), Port: k.Port,
		}
		setSenderFlags(&seen.Flow, k.PeerIdentity)
		all = append(all, seen)
	}

	if errors.Is(err, ebpf.ErrIterationAborted) {
		err = nil // Entries change faster than they can be read.
	}
	return all, err
}

// uptime returns the BPF programs' monotonic clock.
func uptime() time.Duration {
	var up unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &up) // fails only for an unknown clock
	return time.Duration(up.Nano())
}
