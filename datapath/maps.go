package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/cilium/ebpf"

	"causeway/identity"
	"causeway/lb"
)

// Maps is a read-only view of a node's BPF maps. It is safe for concurrent use.
// A listing may miss or repeat an entry while the agent is writing.
type Maps struct {
	addresses table[bpfAddressKey, bpfAddress]
	endpoints table[bpfEndpointKey, bpfEndpoint]
	nodes     table[bpfNodeKey, bpfNode]
	activity  table[bpfIpAddr, bpfNodeActivity]
	aliases   table[bpfNodeKey, bpfNodeAliases]
	compact   table[[4]byte, bpfCompactPeer]
	settings  table[uint32, uint32]
	frontends table[bpfFrontendKey, bpfFrontend]
	services  table[uint32, bpfService]
	slots     table[bpfSlotKey, uint32]
	backends  table[uint32, bpfBackend]
	udpPeers  *ebpf.Map
	udpShares table[uint64, bpfUdpShare]
	podLinks  table[uint64, uint32]
	losses    *ebpf.Map
	drops     *ebpf.Map
	flows     table[bpfFlowKey, bpfFlow]
	sightings table[bpfSightingKey, bpfFlow]
	// For resetting connections; see resetsockets.go and resetexternal.go.
	tcpPeers     *ebpf.Map
	translations table[bpfTranslationKey, bpfTranslation]
	nat          connEntries[bpfNatTuple, bpfNat]
	attempts     table[bpfNatTuple, bpfAttempt]
	// See bpf/lib/cluster_split.h and bpf/lib/maglev.h.
	splits       table[bpfSlotKey, bpfSplit]
	clusterSlots table[bpfSlotKey, uint32]
	maglev       table[bpfSlotKey, bpfMaglevPage]
	// See bpf/lib/move_counts.h.
	moveCounts table[bpfFrontendKey, bpfMoveCount]
	// For external clients; see bpf/lib/external_frontends.h.
	outsideFrontends table[bpfFrontendKey, bpfFrontend]
	outsideUsed      usedFlag
	sources          table[bpfSourceKey, uint32]
	ownAddresses     table[bpfOwnAddress, uint8]
	hostGuard        *ebpf.Map
	// For L7 services; see bpf/lib/l7.h.
	l7Addresses table[bpfL7AddressKey, uint8]
	l7Targets   table[bpfFrontendKey, bpfL7Target]
	l7Listeners *ebpf.Map
	// See bpf/lib/local_redirects.h and bpf/lib/sidecars.h.
	redirectsUsed usedFlag
	sidecars      table[uint64, uint32]
	// See bpf/lib/gateway.h.
	gatewayListeners *ebpf.Map
	gatewayUsed      usedFlag
	gatewayIPs       table[bpfIpAddr, uint8]
	gatewayPorts     table[bpfGatewayPort, uint8]
	announced        table[bpfAnnouncedKey, bpfAnnounced]
	// For clusters that are routed by address; see bpf/lib/address_learning.h.
	ranges        table[bpfRangeKey, bpfRange]
	learned       table[bpfIpAddr, bpfLearned]
	learnedCounts table[uint32, uint32]
	leases        table[uint32, uint64]
	former        table[uint32, bpfFormer]

	lazy  lazyMaps
	close []*ebpf.Map
}

// OpenMaps opens the maps that an agent pinned in pinDir, read-only. The error wraps
// fs.ErrNotExist if there are none. Close them when done.
func OpenMaps(pinDir string) (*Maps, error) {
	var all bpfMaps
	opts := &ebpf.LoadPinOptions{ReadOnly: true}
	for name, m := range map[string]**ebpf.Map{
		bpfMapAddresses: &all.Addresses, bpfMapEndpoints: &all.Endpoints, bpfMapNodes: &all.Nodes,
		bpfMapFrontends: &all.Frontends, bpfMapServices: &all.Services, bpfMapDrops: &all.Drops,
		bpfMapSources: &all.Sources,
	} {
		var err error
		if *m, err = ebpf.LoadPinnedMap(filepath.Join(pinDir, name), opts); err != nil {
			_ = all.Close()
			if errors.Is(err, fs.ErrNotExist) {
				return nil, fmt.Errorf(
					"no map %q in %s: no agent has run with this directory since the node started: %w",
					name, pinDir, err)
			}
			return nil, fmt.Errorf("opening map %s in %s: %w", name, pinDir, err)
		}
	}

	m := newMaps(&all)
	m.lazy = lazyMaps{}
	m.bindLazy(func(name string) kernelMap {
		m.lazy[name] = watchLazyMap(pinDir, name)
		return m.lazy[name]
	})
	return m, nil
}

func newMaps(all *bpfMaps) *Maps {
	m := &Maps{drops: all.Drops, l7Listeners: all.L7Listeners}
	m.redirectsUsed.bind(bpfSettingSETTING_REDIRECTS_USED, all.ConnSettings)
	m.sidecars.m, m.podLinks.m = all.Sidecars, all.PodLinks
	m.gatewayListeners = all.GatewayListeners
	m.gatewayUsed.bind(bpfSettingSETTING_GATEWAY_USED, all.ConnSettings)
	m.announced.m = all.GatewayAnnounced
	m.activity.m = all.NodeActivity
	m.compact.m, m.settings.m = all.CompactPeers, all.ConnSettings
	m.udpPeers, m.udpShares.m, m.losses = all.UdpPeers, all.UdpShares, all.MapLosses
	m.tcpPeers = all.TcpPeers
	m.translations.m = all.Translations
	m.attempts.m = all.Attempts
	m.ranges.m = all.AliasRanges
	m.learned.m = all.Learned
	m.learnedCounts.m = all.LearnedCounts
	m.leases.m = all.AddressLeases
	m.former.m = all.FormerIdentities
	m.flows.m, m.sightings.m, m.aliases.m = all.Flows, all.Sightings, all.Aliases
	m.outsideUsed.bind(bpfSettingSETTING_OUTSIDE_USED, all.ConnSettings)
	m.sources.m = all.Sources
	m.ownAddresses.m = all.OwnAddresses
	m.hostGuard = all.HostGuard
	m.addresses.m, m.endpoints.m, m.nodes.m = all.Addresses, all.Endpoints, all.Nodes
	m.frontends.m, m.services.m = all.Frontends, all.Services
	m.moveCounts.m = all.MoveCounts
	m.close = []*ebpf.Map{all.Addresses, all.Endpoints, all.Nodes, all.Frontends, all.Services, all.SlotsSlot,
		all.NativePaths, all.NativeSources, all.NativeMessages, all.UnderlayFragments, all.CompactPeers, all.Origins,
		all.BackendsSlot, all.Drops, all.Flows, all.Layout, all.Translations, all.UdpPeers, all.SessionsSlot, all.EchoAnswers,
		all.L7AddressesSlot, all.L7Listeners, all.OutsideFrontendsSlot, all.Sources, all.NatSlot,
		all.OwnAddresses, all.Aliases, all.NodeActivity, all.SentPackets, all.ParkedPackets,
		all.TcpPeers, all.Sightings, all.PolicyPrograms, all.GatewayListeners, all.GatewayIpsSlot,
		all.GatewayPortsSlot, all.PolicySockets, all.GatewayAnnounced,
		all.UdpSockets, all.UdpLater, all.UdpDirect, all.UdpShares, all.PodLinks, all.MapLosses,
		all.FlowTable, all.FlowEvents, all.FlowCounters, all.FlowLimits, all.FlowDatagrams,
		all.AliasRanges, all.Learned, all.LearnedCounts, all.AddressLeases, all.FormerIdentities, all.DualPeersSlot,
		all.SocketBackends,
		all.SplitsSlot, all.ClusterSlotsSlot, all.MaglevSlot, all.L7TargetsSlot, all.Sidecars, all.AuthRoles,
		all.Intercepts, all.HostGuard, all.GuardContacts,
		all.Attempts, all.MoverProgram, all.MoveCounts, all.LeftNeighbors,
		all.BalancerProgram, all.PeerScopes, all.OpenPorts, all.PeerExportsSlot, all.HiddenSockets,
		all.ConnLedgers, all.ConnSettings, all.ConnHolders, all.ConnRejections, all.Scratch,
		all.ConnMoreNat, all.ConnMoreMasq, all.HandoverStage,
		all.Masquerades, all.MasqueradeIps, all.Unmasqueraded, all.PolicyCache, all.PolicyEpoch}
	m.bindFlagCopies06(all)
	return m
}

// adoptLazy adds the maps that are created on first use. spec has been through addLazySpecs.
func (m *Maps) adoptLazy(pinDir string, spec *ebpf.CollectionSpec) error {
	m.lazy = lazyMaps{}
	for name, inner := range spec.Maps {
		if spec.Maps[name+slotSuffix] != nil {
			m.lazy[name] = newLazyMap(pinDir, inner)
		}
	}
	m.bindLazy(func(name string) kernelMap { return m.lazy[name] })
	return m.lazy.each((*lazyMap).adopt)
}

func (m *Maps) bindLazy(mapOf func(name string) kernelMap) {
	for name, into := range map[string]*kernelMap{
		backendsMap: &m.backends.m, slotsMap: &m.slots.m, splitsMap: &m.splits.m, clusterSlotsMap: &m.clusterSlots.m,
		maglevMap: &m.maglev.m, outsideFrontendsMap: &m.outsideFrontends.m, natMap: &m.nat.first.m,
		l7AddressesMap: &m.l7Addresses.m, l7TargetsMap: &m.l7Targets.m,
		gatewayIPsMap: &m.gatewayIPs.m, gatewayPortsMap: &m.gatewayPorts.m,
	} {
		*into = mapOf(name)
	}
}

// Close releases the file descriptors. The maps stay pinned.
func (m *Maps) Close() error {
	errs := []error{m.lazy.each((*lazyMap).Close)}
	for _, bm := range m.close {
		errs = append(errs, bm.Close())
	}
	return errors.Join(errs...)
}

// AddressEntry maps an IP prefix to an identity and a node.
type AddressEntry struct {
	Prefix   netip.Prefix
	Identity identity.Number
	// Owner is the cluster that owns the entry.
	Owner identity.ClusterID
	// Tunnel is the node that hosts the prefix. It is zero for local prefixes and
	// blackholes.
	Tunnel netip.Addr
	// Blackhole marks a mesh CIDR in which only longer prefixes are reachable.
	Blackhole bool
}

func newAddressEntry(k bpfAddressKey, v bpfAddress) AddressEntry {
	e := AddressEntry{
		Prefix: k.prefix(), Identity: identity.Number(v.Identity),
		Owner: identity.ClusterID(v.Owner),
	}
	switch bpfAddressKind(v.Kind) {
	case bpfAddressKindADDRESS_REMOTE:
		e.Tunnel = v.Tunnel.addr()
	case bpfAddressKindADDRESS_BLACKHOLE:
		e.Blackhole = true
	}
	return e
}

// LookupAddress returns the entry of exactly this prefix, if there is one.
func (m *Maps) LookupAddress(p netip.Prefix) (AddressEntry, bool, error) {
	key := toPrefixKey(p)
	value, ok, err := m.addresses.get(key)
	if err != nil || !ok || uint32(value.PrefixLen) != key.PrefixLen {
		return AddressEntry{}, false, err
	}
	return newAddressEntry(key, value), true, nil
}

// ListAddresses returns all address entries, ordered by prefix.
func (m *Maps) ListAddresses() (entries []AddressEntry, err error) {
	for k, v := range m.addresses.all(&err) {
		if k.Cluster == otherFamilySpace || k.Cluster == askedNodesSpace {
			continue
		}
		entries = append(entries, newAddressEntry(k, v))
	}
	slices.SortFunc(entries, func(a, b AddressEntry) int { return a.Prefix.Compare(b.Prefix) })
	return entries, err
}

// FrontendEntry is a service's address and port with the backends behind it.
type FrontendEntry struct {
	lb.FrontendKey
	// Service is the number that joins frontends and slots.
	Service  uint32
	Owner    identity.ClusterID
	Affinity lb.Affinity
	// L7 redirects connections to the node's proxy while it is listening.
	L7 bool
	// SessionAffinity is how long a client keeps its backend after its last
	// connection, in seconds; 0 disables it.
	SessionAffinity uint32
	// Sources lists the allowed client CIDRs, sorted.
	Sources lb.Sources
	// Backends are eligible for new connections.
	Backends []BackendEntry
	// Quarantined backends get no new connections.
	Quarantined []BackendEntry
	// FailOpen means that quarantine is ignored because it covers every backend.
	// Backends then lists them all.
	FailOpen bool
}

// BackendEntry is a backend in its slot.
type BackendEntry struct {
	ID uint32
	// Local marks the local cluster's group of backends. Slot is an index within
	// the group.
	Local   bool
	Slot    uint32
	Address netip.AddrPort
	Owner   identity.ClusterID
}

// frontendsOf returns the frontend map for external clients or for local sockets.
func (m *Maps) frontendsOf(outside bool) *table[bpfFrontendKey, bpfFrontend] {
	if outside {
		return &m.outsideFrontends
	}
	return &m.frontends
}

// ListFrontends returns all frontends, sorted by address, port and protocol,
// with socket frontends before external ones.
func (m *Maps) ListFrontends() (entries []FrontendEntry, err error) {
	for _, outside := range []bool{false, true} {
		for k, v := range m.frontendsOf(outside).all(&err) {
			if k.Cluster == widerSpace {
				continue
			}
			key := lb.FrontendKey{
				Address: k.Address.addr(), Port: toBE16(k.Port),
				Protocol: fromProtocol(k.Protocol), Outside: outside,
				Redirect: k.Cluster == redirectSpace,
			}
			entries = append(entries, frontendEntry(key, v))
		}
	}

	if err == nil {
		err = errors.Join(m.addSources(entries), m.addAllBackends(entries))
	}

	if err != nil {
		return nil, err
	}

	slices.SortStableFunc(entries, func(a, b FrontendEntry) int {
		return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Protocol, b.Protocol))
	})
	return entries, nil
}

// FindFrontends looks up the given keys, skipping missing ones. It reads no
// other frontends, so it is cheap enough to poll.
func (m *Maps) FindFrontends(keys ...lb.FrontendKey) (entries []FrontendEntry, err error) {
	for _, key := range keys {
		id, err := frontendKey(key)
		if err != nil {
			return nil, err
		}
		v, ok, err := m.frontendsOf(id.outside).get(id.bpfFrontendKey)
		if err != nil {
			return nil, err
		}
		if ok {
			entries = append(entries, frontendEntry(key, v))
		}
	}
	return entries, errors.Join(m.addSources(entries), m.addAllBackends(entries))
}

func frontendEntry(key lb.FrontendKey, v bpfFrontend) FrontendEntry {
	e := FrontendEntry{
		FrontendKey: key, Service: v.Service, Owner: identity.ClusterID(v.Owner),
		Affinity:        fromAffinity(v.Affinity),
		L7:              (v.l7() || v.Flags&uint8(bpfFrontendFlagFRONTEND_L7TARGET) != 0) && v.Draining == 0,
		SessionAffinity: v.SessionSeconds,
	}
	if v.Flags&uint8(bpfFrontendFlagFRONTEND_SOURCES) != 0 {
		e.Sources = lb.NewSources(nil) // addSources fills it in.
	}
	return e
}

// addAllBackends fills in the entries' backends. It reads each service once,
// because a service has a frontend for each cluster's address, all with the
// same backends.
func (m *Maps) addAllBackends(entries []FrontendEntry) error {
	read := map[uint32]*FrontendEntry{}
	for i := range entries {
		e := &entries[i]
		if like := read[e.Service]; like != nil {
			e.Backends = slices.Clone(like.Backends)
			e.Quarantined = slices.Clone(like.Quarantined)
			e.FailOpen = like.FailOpen
			continue
		}
		if err := m.addBackends(e); err != nil {
			return err
		}
		read[e.Service] = e
	}
	return nil
}

// CountBackends returns the number of a frontend's backends in rotation,
// without reading them. Quarantined backends are excluded. It returns 0 for a
// missing frontend.
func (m *Maps) CountBackends(key lb.FrontendKey) (n int, err error) {
	id, err := frontendKey(key)
	if err != nil {
		return 0, err
	}

	frontend, ok, err := m.frontendsOf(id.outside).get(id.bpfFrontendKey)
	if err != nil || !ok {
		return 0, err
	}

	record, _, err := m.services.get(frontend.Service)
	for _, count := range record.Count {
		n += int(count)
	}
	return n, err
}

// Memory returns the maps' memory use in bytes, if the kernel reports it.
func (m *Maps) Memory() (bytes uint64, err error) {
	all := slices.Clone(m.close)
	for _, l := range m.lazy {
		all = append(all, l.m.Load())
	}

	for _, bm := range all {
		if bm == nil {
			continue // It is lazy, or OpenMaps has not opened it.
		}
		info, err := bm.Info()
		if err != nil {
			return 0, fmt.Errorf("get the size of map %s: %w", bm, err)
		}
		memory, _ := info.Memlock()
		bytes += memory
	}
	return bytes, nil
}

// addBackends mirrors the selection of service_pick_slot in bpf/lib/services.h.
func (m *Maps) addBackends(e *FrontendEntry) error {
	record, _, err := m.services.get(e.Service)
	if err != nil {
		return err
	}

	for group, count := range record.Count {
		active, err := m.listSlots(e.Service, group, 0, count)
		if err != nil {
			return err
		}
		quarantined, err := m.listSlots(e.Service, group, count, record.Quarantined[group])
		if err != nil {
			return err
		}
		e.Backends = append(e.Backends, active...)
		e.Quarantined = append(e.Quarantined, quarantined...)
	}

	if record.Count == [groups]uint32{} && len(e.Quarantined) > 0 {
		e.Backends = e.Quarantined
		e.Quarantined = nil
		e.FailOpen = true
	}
	return nil
}

// listSlots returns the backends in n slots, starting at first.
func (m *Maps) listSlots(
	service uint32, group int, first, n uint32,
) (entries []BackendEntry, err error) {
	for i := range n {
		entry, ok, err := m.backendAt(slotKey(service, group, int(first+i)))
		if err != nil {
			return nil, err
		}
		if ok {
			entries = append(entries, entry)
		}
	}
	return entries, nil
}

func (m *Maps) backendAt(slot bpfSlotKey) (BackendEntry, bool, error) {
	id, ok, err := m.slots.get(slot)
	if err != nil || !ok {
		return BackendEntry{}, false, err
	}
	b, ok, err := m.backends.get(id)
	if err != nil || !ok {
		return BackendEntry{}, false, err
	}
	return BackendEntry{
		ID: id, Slot: slot.Index, Local: slot.Group == uint8(bpfBackendGroupGROUP_LOCAL),
		Address: netip.AddrPortFrom(b.Address.addr(), toBE16(b.Port)),
		Owner:   identity.ClusterID(b.Owner),
	}, true, nil
}
