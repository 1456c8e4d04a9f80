package datapath

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/cilium/ebpf"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/lb/routing"
)

// layoutVersion must be incremented when a map's format changes but its sizes
// do not; see the map "layout" in bpf/maps.c.
const layoutVersion = 2

// Config configures a node's datapath.
type Config struct {
	// PinDir is the node's own bpffs directory for pinned maps and BPF links. It
	// is created, and bpffs is mounted, if necessary.
	PinDir string
	// CgroupPath is the cgroup v2 directory whose processes get service translation.
	CgroupPath string
	// ChildCgroups attaches the socket programs to each child of CgroupPath
	// instead. The kernel runs those before the programs on CgroupPath itself,
	// such as Cilium's, whichever were attached first.
	ChildCgroups bool
	ClusterID    identity.ClusterID
	// NodeAddress is this node's address on the underlay.
	NodeAddress netip.Addr
	// NodeOther is the node's address in the other family, if any.
	NodeOther netip.Addr
	// PodSide is the optional pod network address that sends and receives
	// datapath probes. It must not be assigned to a pod.
	PodSide netip.Addr
	// PodSideOther is its counterpart in the other family, on dual-stack nodes
	// only. The L7 proxy uses both as source IPs.
	PodSideOther netip.Addr
	// Tunnel holds the node's VXLAN endpoint addresses inside WireGuard, by slot.
	// Unused entries are zero.
	Tunnel [identity.TunnelSlots]netip.Addr
	// MeshTunnel holds the secondary tunnel addresses in the same way; see
	// identity.Node.MeshTunnelAddress.
	MeshTunnel [identity.TunnelSlots]netip.Addr
	// UnderlayIndex is the index of the underlay interface, where a guard drops
	// plaintext VXLAN that should be encrypted. Zero disables the guard, and
	// service to external clients on all interfaces; see [Datapath.ServeLinks].
	UnderlayIndex int
	// VXLANIndex is the interface index of the tunnel device; see package tunnel.
	VXLANIndex int
	// VXLANPort is this node's UDP port for VXLAN. The default is 4789.
	VXLANPort uint16
	// PodMTU is the largest IP packet that fits in the tunnel, in bytes. The path
	// MTU to a node may be lower, but never higher.
	PodMTU int
	// Chained means that another CNI plugin connects the pods and handles all but
	// their cross-cluster traffic.
	Chained bool
	// EncryptPods also tunnels that plugin's pod traffic; see [Interceptor].
	EncryptPods bool
	// Numbered means that the cluster is routed by address: the node has no pod
	// CIDR, and pod addresses move between nodes.
	Numbered bool
	// NoTransit drops packets that the node's stack forwards into the tunnel. The
	// primary plugin may masquerade a pod that is not attached yet, which would
	// give it the node's identity.
	NoTransit bool
	// JoinedHost closes the node's own servers to peers that run 0.6.0 too; see limitFlag06.
	JoinedHost bool
	// GuardedHost enforces [Datapath.GuardHost].
	GuardedHost bool
	// BesideCilium lets the proxies work with Cilium's pods; see bpf/lib/cilium.h.
	// CiliumHostIndex is the index of cilium_host, or zero until that exists.
	BesideCilium    bool
	CiliumHostIndex int
	// Handover shares the traffic with Cilium's ClusterMesh; see bpf/lib/handover.h.
	Handover bool
	// DisableFlows removes connection tracking and flow events from the programs;
	// see [Datapath.ReadFlows].
	DisableFlows bool
	// Masquerade is optional, and has no effect in chained mode.
	Masquerade *Masquerade
	// NativeRouting lets pod traffic bypass the tunnel; see [Native]. It has no effect
	// in chained mode, or unless the underlay interface is Ethernet.
	NativeRouting bool
	// L3Interfaces names the interfaces without a link-layer header that serve external
	// clients too, as the underlay always does. It has no effect in chained mode. The names
	// are separated by spaces, because a slice would keep callers from comparing Configs.
	L3Interfaces string
	// MapSizes also applies to pinned maps, which keep their entries.
	MapSizes MapSizes
	// MemoryLimit is that of the process's cgroup in bytes, or 0. The kernel charges
	// the maps to it, so it lowers the default of MapSizes.Connections.
	MemoryLimit uint64
	// Log may be nil.
	Log *slog.Logger
	// ForceClsact attaches as on kernels without tcx.
	ForceClsact bool

	cpus int // overrides the CPU count, for tests
}

// Datapath is a node's loaded datapath.
type Datapath struct {
	*Maps
	log      *slog.Logger
	origin   Origin
	attacher attacher
	pod      podPrograms
	chained  chainedPrograms // replaces pod if Config.Chained is set
	delivery deliveryPrograms
	overlay  overlayPrograms
	socket   socketPrograms
	mover    moverPrograms
	timeouts timeoutsPrograms
	guard    underlayPrograms
	proxy    proxyPrograms
	outside  outsidePrograms
	tracker  tracker

	besideCilium bool
	// pluginEncrypts is the result of PluginEncrypts.
	pluginEncrypts atomic.Bool

	// outsideL3 is loaded only if there are l3Names, or the underlay has no link-layer header.
	outsideL3  outsideL3Programs
	l3Names    []string
	l3Problems problem.Latest
	// underlayIndex is set with outsideL3, whatever the type of that interface.
	underlayIndex int

	// otherLinks is for the interfaces that serve no external clients.
	otherLinks  otherLinksPrograms
	guardedHost bool
	// linksMu serializes ServeLinks.
	linksMu sync.Mutex

	interceptor Interceptor
	native      Native

	wireguardMu sync.Mutex
	wireguard   [identity.TunnelSlots]wireguardPrograms

	// node and podSide are this node's underlay and pod network addresses.
	// tunnel is the interface index of its tunnel device.
	node    netip.Addr
	podSide netip.Addr
	tunnel  int
	// podSideOther is podSide's counterpart in the other IP family, if any.
	podSideOther netip.Addr
	// underlay is the index of the underlay interface, or 0 if external clients
	// cannot be served on it.
	underlay int
	// serving holds the other interfaces that serve external clients, and guarded
	// those that carry the packets between nodes in the underlay's place.
	serving, guarded linkSet
	// attachment is the result of the last ServeLinks.
	attachment atomic.Pointer[Attachment]
	// isChained means that another CNI plugin connects the pods.
	isChained   bool
	podMTU      int
	cgroup      string // Its processes get service translation.
	sockets     *socketAttacher
	echoAnswers *ebpf.Map
	// masqueradeOff says why Config.Masquerade has no effect on this node.
	masqueradeOff atomic.Pointer[string]
	// masqueradeIPs is nil unless the programs masquerade.
	masqueradeIPs *ebpf.Map

	tunnels   *TunnelMap
	addresses *AddressMap
	endpoints *EndpointMap
	balancer  *balancer
	policies  *Policies
	scopes    *ScopeMap
	conns     *connTables
	ports     natPorts
}

// Load loads and attaches the BPF programs, reusing any pinned maps. It
// atomically replaces the programs of a previous agent. It acts on the calling
// thread's network namespace.
func Load(cfg Config) (*Datapath, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}

	mode := AttachTCX
	if cfg.ForceClsact {
		mode = AttachClsact
	}

	d := &Datapath{log: cfg.Log, attacher: newAttacher(filepath.Join(cfg.PinDir, "links"), mode)}
	d.besideCilium = cfg.BesideCilium
	d.policies = &Policies{d: d, pinDir: cfg.PinDir}
	if d.log == nil {
		d.log = slog.New(slog.DiscardHandler)
	}

	if err := mountBPFFS(cfg.PinDir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(d.attacher.dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the directory for pinned links: %w", err)
	}
	if err := d.load(cfg); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func (cfg *Config) validate() error {
	switch {
	case cfg.ClusterID == 0:
		return errors.New("the datapath needs a cluster ID")
	case !cfg.NodeAddress.IsValid() || cfg.NodeAddress.IsUnspecified():
		return fmt.Errorf("the datapath needs the node's address on the underlay, not %q",
			cfg.NodeAddress)
	case isUnspecified(cfg.NodeOther):
		return fmt.Errorf("invalid node address in the other IP family: %s", cfg.NodeOther)
	case isUnspecified(cfg.PodSide) || isUnspecified(cfg.PodSideOther):
		return fmt.Errorf("invalid node addresses in the pod network: %s and %s",
			cfg.PodSide, cfg.PodSideOther)
	case cfg.UnderlayIndex < 0 || (cfg.UnderlayIndex == cfg.VXLANIndex && cfg.VXLANIndex != 0):
		return fmt.Errorf("interface index %d is not that of the underlay interface",
			cfg.UnderlayIndex)
	case cfg.VXLANIndex <= 0:
		return errors.New("the datapath needs the VXLAN device's interface index")
	case cfg.PodMTU < 576 || cfg.PodMTU > math.MaxUint16:
		return fmt.Errorf("pod MTU %d is not between the IPv4 minimum of 576 and %d",
			cfg.PodMTU, math.MaxUint16)
	}
	return nil
}

func isUnspecified(a netip.Addr) bool { return a.IsValid() && a.IsUnspecified() }

func (d *Datapath) load(cfg Config) error {
	spec, err := loadBpf()
	if err != nil {
		return err
	}

	addLazySpecs(spec)
	if d.conns, err = newConnTables(cfg.PinDir, spec, cfg.connectionLimit()); err != nil {
		return err
	}

	maps, err := loadMaps(spec, cfg, d.conns.shared, d.log)
	if err != nil {
		return err
	}

	d.Maps, d.origin = newMaps(maps), readOrigin(maps)
	d.nat.dir = d.conns.dir
	d.nat.extensions = bpfMapConnMoreNat
	if err := d.adoptLazy(cfg.PinDir, spec); err != nil {
		return err
	}

	d.node, d.podSide = cfg.NodeAddress.Unmap(), cfg.PodSide.Unmap()
	d.isChained, d.podSideOther = cfg.Chained, cfg.PodSideOther.Unmap()
	d.tunnel = cfg.VXLANIndex
	d.podMTU = cfg.PodMTU
	d.cgroup = cfg.CgroupPath
	d.echoAnswers = maps.EchoAnswers

	// Pinned maps keep forwarding between agents. Read back what they hold, so that only
	// differences are written.
	if d.balancer, err = newBalancer(d.Maps); err != nil {
		return fmt.Errorf("adopt the previous agent's services: %w", err)
	}
	if d.scopes, err = newScopeMap(maps, d.lazy[exportsMap], &d.Maps.nodes); err != nil {
		return fmt.Errorf("adopt the previous agent's scopes: %w", err)
	}
	if err := d.restoreSettings(); err != nil {
		return fmt.Errorf("adopt the previous agent's settings: %w", err)
	}

	d.tunnels = newTunnelMap(d.Maps, d.node, cfg.PodMTU)
	d.tunnels.handover.m, d.tunnels.unreserved = maps.HandoverStage, d.lossCounter(bpfMapLossLOSS_RESERVED_PORTS)
	d.addresses = &AddressMap{t: &d.Maps.addresses, node: d.node, owner: cfg.ClusterID}
	d.endpoints = &EndpointMap{
		t: &d.Maps.endpoints, former: &d.Maps.former, owner: cfg.ClusterID, attach: d.admitPod,
		detach:    d.detachPod,
		hasPolicy: d.policies.hasSubject, connected: d.tracker.rememberPod,
		attachInside: d.attachInside,
		sidecars:     namespaceSet{t: &d.Maps.sidecars}, podLinks: namespaceSet{t: &d.Maps.podLinks},
	}
	d.endpoints.chained = cfg.Chained
	d.endpoints.shaper = tunnelShaper{
		tunnel: cfg.VXLANIndex, settings: &d.settings, chained: cfg.Chained,
	}
	if err := errors.Join(d.endpoints.sidecars.restore(), d.endpoints.podLinks.restore()); err != nil {
		return err
	}
	if err := d.loadPrograms(cfg, maps); err != nil {
		return err
	}

	d.sockets = &socketAttacher{
		attacher: &d.attacher, hooks: socketHooks(&d.socket, &d.timeouts),
		cgroup: cfg.CgroupPath, perChild: cfg.ChildCgroups,
	}
	return d.attachAll(cfg)
}

// loadMaps opens the pinned maps, and creates any that are missing.
func loadMaps(
	spec *ebpf.CollectionSpec, cfg Config, conns map[string]*ebpf.Map, log *slog.Logger,
) (*bpfMaps, error) {
	pinDir := cfg.PinDir
	sizeLRUs(spec, cfg.cpuCount())
	if cfg.Masquerade == nil {
		spec.Maps[bpfMapMasquerades].MaxEntries = 1
	}
	if !cfg.NativeRouting {
		disableNative(spec, pinDir)
	}

	err := errors.Join(
		configureFlows(spec, !cfg.DisableFlows), unpinIfDifferent(spec, pinDir, flowMaps),
		unpinIfDifferent(spec, pinDir, []string{bpfMapFlowDatagrams}), unpinIfDifferent(spec, pinDir, nativeMaps),
		unpinIfDifferent(spec, pinDir, []string{bpfMapMasquerades}), sizeMasqueradeQueue06(spec, pinDir),
		unpinIfDifferent(spec, pinDir, []string{bpfMapAttempts, bpfMapLeftNeighbors}),
		resizeMaps(spec, pinDir, cfg.MapSizes, log),
	)
	if err != nil {
		return nil, err
	}

	var maps bpfMaps
	err = spec.LoadAndAssign(&maps, &ebpf.CollectionOptions{
		Maps: ebpf.MapOptions{PinPath: pinDir}, MapReplacements: conns,
	})
	if errors.Is(err, ebpf.ErrMapIncompatible) {
		return nil, errIncompatible(pinDir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("create the maps in %s: %w", pinDir, err)
	}

	// The kernel compares only types and sizes, so the layout's version covers what the
	// bytes mean. A new map has version 0.
	layout := table[uint32, uint32]{m: maps.Layout}
	version, _, err := layout.get(0)
	if err == nil && version != 0 && version != layoutVersion {
		err = errIncompatible(pinDir, fmt.Errorf("they have layout %d, this version has %d",
			version, layoutVersion))
	}

	if err == nil {
		err = errors.Join(
			layout.put(0, layoutVersion), enlarge(&maps.Flows, pinDir, bpfMapFlows, cfg.cpuCount()),
			enlarge(&maps.Sightings, pinDir, bpfMapSightings, cfg.cpuCount()),
			enlarge(&maps.UdpShares, pinDir, bpfMapUdpShares, cfg.cpuCount()),
		)
	}

	if err != nil {
		return nil, errors.Join(err, maps.Close())
	}
	return &maps, nil
}

func errIncompatible(pinDir string, err error) error {
	return fmt.Errorf("the maps pinned in %s are from another version of Causeway: "+
		"drain the node, remove that directory and restart the agent; "+
		"pods have no connectivity until it has synced: %w", pinDir, err)
}

func (d *Datapath) loadPrograms(cfg Config, maps *bpfMaps) error {
	d.ports.ranges.m = d.conns.shared[bpfMapConnSettings]
	if err := d.ports.follow(); err != nil {
		return err
	}

	namespace, err := namespaceCookie()
	if err != nil {
		return err
	}

	// These become the programs' constants. One that is not set stays zero.
	variables := map[string]any{
		"node_namespace": namespace,
		"gateway_uid":    uint32(routing.ProxyUID),
		"node_address":   cfg.NodeAddress.As16(),
		"tunnel_ifindex": uint32(cfg.VXLANIndex), "underlay_ifindex": uint32(cfg.UnderlayIndex),
		"vxlan_port":  cfg.vxlanPort(),
		"own_cluster": uint8(cfg.ClusterID),
	}
	if cfg.NodeOther.IsValid() {
		variables["node_other"] = cfg.NodeOther.As16()
	}
	if cfg.PodSide.IsValid() {
		variables["pod_side_address"] = cfg.PodSide.As16()
	}
	if cfg.PodSideOther.IsValid() {
		variables["pod_side_other"] = cfg.PodSideOther.As16()
	}
	if cfg.Numbered {
		variables["numbered_cluster"] = uint8(cfg.ClusterID)
	}
	if cfg.BesideCilium {
		variables["beside_cilium"] = uint8(1)
	}
	if cfg.JoinedHost {
		variables["joined_host"] = uint8(1)
	}
	if cfg.GuardedHost {
		variables["guarded_host"] = uint8(1)
	}
	if cfg.Handover {
		variables["handover"] = uint8(1)
	}
	if cfg.EncryptPods {
		variables["encrypts_pods"] = uint8(1)
	}
	if cfg.NoTransit {
		variables["no_transit"] = uint8(1)
	}

	if err := d.configureMasquerade(cfg, maps, variables); err != nil {
		return err
	}
	if err := d.native.configure(cfg, maps, variables); err != nil {
		return err
	}

	l, err := newLoader(cfg, maps, d.conns.shared)
	if err != nil {
		return err
	}

	d.policies.loader = l
	d.policies.variables = variables
	d.policies.calls = maps.PolicyPrograms
	pod := func() error { return l.load(&d.pod, _PodBytes, variables) }
	if cfg.Chained {
		variables["chained_cluster"] = uint8(cfg.ClusterID)
		pod = func() error { return l.load(&d.chained, _ChainedBytes, variables) }
	}

	for _, load := range []func() error{
		func() error { return d.conns.loadNAT(l, d.lazy[natMap], variables, d.masqueradeIPs != nil) },
		func() error { return d.loadGuard(cfg, l) },
		func() error { return d.loadWireGuard(cfg, l) },
		func() error { return d.loadOutside(cfg, variables, l) },
		func() error { return d.interceptor.load(cfg, &d.attacher, variables, l) },
		func() error { return d.loadMover(variables, l) },
		pod,
		func() error { return l.load(&d.delivery, _DeliveryBytes, variables) },
		func() error { return l.load(&d.overlay, _OverlayBytes, variables) },
		func() error { return l.load(&d.socket, _SocketBytes, variables) },
		func() error { return l.load(&d.proxy, _ProxyBytes, variables) },
		func() error { return d.loadTracker(cfg, maps, namespace, variables, l) },
		d.policies.resume,
	} {
		if err := load(); err != nil {
			return err
		}
	}
	return l.pruneUnused()
}

func (d *Datapath) attachAll(cfg Config) error {
	if err := d.attachGuard(cfg); err != nil { // before anything can be sent
		return err
	}
	if err := d.AttachTunnel(); err != nil {
		return err
	}
	if err := d.attacher.namespace("proxy", d.proxy.ToProxy); err != nil { // before sockets rely on it
		return err
	}
	if err := d.attachCiliumHost(cfg); err != nil {
		return err
	}
	if err := d.announceInside(); err != nil {
		return err
	}
	if err := d.sockets.attach(); err != nil {
		return err
	}

	// The pod program reverses the NAT of the underlay's program, so it goes first.
	return errors.Join(d.reattachPods(), d.policies.reattach(), d.attachOutside(cfg))
}

func (d *Datapath) attachCiliumHost(cfg Config) error {
	const name = "cilium-host"
	switch {
	case !cfg.Chained:
		return nil
	case !cfg.BesideCilium || cfg.CiliumHostIndex == 0:
		return d.attacher.detach(name, egress)
	}
	return d.attacher.device(name, cfg.CiliumHostIndex, egress, d.chained.ToCiliumHost)
}

// AttachTunnel attaches the tunnel device's BPF programs. If the device is
// recreated with the same index, call it again before bringing the device up.
func (d *Datapath) AttachTunnel() error {
	return errors.Join(
		d.attacher.device("overlay-ingress", d.tunnel, ingress, d.overlay.FromOverlay),
		d.attacher.device("overlay-egress", d.tunnel, egress, d.overlay.ToOverlay),
		d.endpoints.restoreLimits(),
	)
}

// Close releases all file descriptors. Pinned objects remain and keep forwarding.
func (d *Datapath) Close() error {
	if d.balancer != nil {
		d.balancer.maglevs.stop()
	}

	errs := []error{d.policies.close()}
	for _, c := range []interface{ Close() error }{
		&d.pod, &d.chained, &d.overlay, &d.socket, &d.guard, &d.proxy, &d.outside, &d.tracker.programs,
		&d.delivery, &d.wireguard[0], &d.wireguard[1], &d.interceptor.programs, &d.outsideL3,
		&d.mover, &d.timeouts, &d.otherLinks,
	} {
		errs = append(errs, c.Close())
	}

	if d.conns != nil {
		errs = append(errs, d.conns.Close())
	}
	if d.Maps != nil {
		errs = append(errs, d.Maps.Close())
	}
	return errors.Join(errs...)
}

// Attach returns the attach mode: [AttachTCX] or [AttachClsact].
func (d *Datapath) Attach() string { return d.attacher.mode }

// Addresses returns the address map.
func (d *Datapath) Addresses() *AddressMap { return d.addresses }

// Endpoints returns the map of local pods.
func (d *Datapath) Endpoints() *EndpointMap { return d.endpoints }

// Frontends returns the map of service addresses.
func (d *Datapath) Frontends() *FrontendMap { return &FrontendMap{d.balancer} }

// Targets returns the map of service backends.
func (d *Datapath) Targets() *TargetMap { return &TargetMap{d.balancer} }
