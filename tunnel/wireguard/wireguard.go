// Package wireguard encrypts the tunnel. It maintains the node's WireGuard devices, in
// the kernel or in a userspace process, with their keys, peers, sessions and routes.
package wireguard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/internal/companion"
	"causeway/internal/ports"
	"causeway/tunnel/internal/namespace"
	"causeway/tunnel/internal/napi"
	"causeway/tunnel/vxlan"
)

// Kinds of WireGuard devices, as configured.
const (
	KindAuto      = "auto" // kernel if available, otherwise userspace
	KindKernel    = "kernel"
	KindUserspace = "userspace" // golang.zx2c4.com/wireguard on a TUN, in a separate process
)

// WireGuard defaults: the device name without the slot number, and the port of
// slot 0.
const (
	DefaultName = "causeway-wg"
	DefaultPort = ports.WireGuard
)

// Config configures a node's WireGuard devices.
type Config struct {
	// StateDir stores the private keys (mode 0600), the active slots and the last
	// configured peers.
	StateDir string
	// Node is the node's address on the underlay.
	Node netip.Addr
	// Tunnel are this node's tunnel addresses, by slot; see identity.Node.TunnelAddress.
	Tunnel [identity.TunnelSlots]netip.Addr
	// MeshTunnel holds the optional secondary tunnel addresses, in the same family.
	MeshTunnel [identity.TunnelSlots]netip.Addr
	// Unlisted keeps IPv4 tunnel addresses off the devices, where a primary CNI
	// plugin could mistake them for the node's IP.
	Unlisted bool
	// Ports holds the UDP listen port of each slot.
	Ports [identity.TunnelSlots]uint16
	// Name is the device name prefix, to which the slot number is appended.
	Name string
	// Kind is KindAuto, KindKernel or KindUserspace.
	Kind string
	// MTU is the device MTU in bytes; see [underlay.WireGuardMTU].
	MTU int
	// VXLANPort is the UDP port of the packets that go through the devices;
	// default DefaultPort.
	VXLANPort uint16
	// Command runs a userspace device: this binary with its hidden subcommand.
	Command []string
	// TransitDir, if set, is passed to Command. It has the transit configuration.
	TransitDir string
	// Cgroup is the cgroup of the userspace process. The default is the agent's.
	Cgroup string
	// Group, if set, replaces Cgroup, and adds limits and a count of restarts.
	Group *companion.Group
	// Keepalive is the persistent keepalive interval, which preserves the
	// mappings of a NAT in front of this node. Zero disables it, which suits
	// directly reachable nodes.
	Keepalive time.Duration
	// TransitEndpoint returns the local endpoint that leads to a slot of a node on
	// the transit path. It must not change over restarts.
	TransitEndpoint func(node identity.NodeName, slot uint8) netip.AddrPort
	// RTT, if set, returns the RTT to a cluster's nodes, or 0 if it is unknown.
	// Handshake retries wait for it. It must not block.
	RTT func(cluster string) time.Duration
	// OnDevice, if set, is called for each adopted or created device before use,
	// so that the datapath can attach its BPF programs.
	OnDevice func(slot uint8, ifindex int) error
	Log      *slog.Logger
}

// WireGuard reconciles the tunnels table into one device per key, their peers,
// and routes to tunnel addresses. These keep working after Close. Its methods
// are safe for concurrent use, and act on the network namespace of the thread
// that called OpenWireGuard.
type WireGuard struct {
	cfg   Config
	log   *slog.Logger
	netns *namespace.Namespace
	links *netlink.Handle
	napi  *napi.Switch
	// wakeup wakes Run.
	wakeup chan struct{}

	// mu is held while reading or changing kernel state.
	mu        sync.Mutex
	slots     [identity.TunnelSlots]*slot // nil: not in use
	preferred uint8
	peers     *peers
	// pruned is set once the tables have synced. From then on, unknown peers
	// and routes are stale.
	pruned   bool
	saved    *peersFile
	sessions sessionTracker
	repairs  map[string]uint64

	// view serves reads that must not wait for the kernel. Lock order: mu, then
	// view.mu.
	view view
}

// view is the state that can be read without WireGuard.mu.
type view struct {
	mu          sync.Mutex
	keys        []identity.TunnelKey
	established map[pair]bool
	changed     chan struct{}
	warnings    [identity.TunnelSlots]string
}

// pair is a session's two ends.
type pair struct {
	node          identity.NodeName
	local, remote uint8
}

// check applies defaults and validates the configuration.
func (cfg *Config) check() error {
	if cfg.Name == "" {
		cfg.Name = DefaultName
	}
	if cfg.Kind == "" {
		cfg.Kind = KindAuto
	}
	if cfg.VXLANPort == 0 {
		cfg.VXLANPort = vxlan.DefaultPort
	}
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	if n := len(cfg.deviceName(0)); n >= unix.IFNAMSIZ {
		return fmt.Errorf(
			"WireGuard device name %s has %d characters with the slot's number; Linux allows %d: shorten it",
			cfg.deviceName(0), n, unix.IFNAMSIZ-1)
	}
	if !slices.Contains([]string{KindAuto, KindKernel, KindUserspace}, cfg.Kind) {
		return fmt.Errorf("kind of WireGuard device %q is not one of %s, %s and %s",
			cfg.Kind, KindAuto, KindKernel, KindUserspace)
	}
	if cfg.StateDir == "" {
		return errors.New("WireGuard needs a directory for its keys, and none is configured")
	}
	if cfg.Keepalive < 0 || (cfg.Keepalive > 0 && cfg.Keepalive < time.Second) || cfg.Keepalive > 65535*time.Second {
		return fmt.Errorf("keepalive of %s: want 1s to 65535s, or 0 for none", cfg.Keepalive)
	}
	if cfg.Ports[0] == 0 || cfg.Ports[1] == 0 || cfg.Ports[0] == cfg.Ports[1] {
		return fmt.Errorf("WireGuard's UDP ports are %v: want two distinct ports", cfg.Ports)
	}
	if cfg.MTU < minMTU || cfg.MTU > 65535 {
		return fmt.Errorf(
			"MTU of %d bytes for WireGuard devices: want %d to 65535; check the MTU of the underlay interface",
			cfg.MTU, minMTU)
	}
	for i, a := range cfg.Tunnel {
		if !a.IsValid() {
			return errors.New("the node has no tunnel address: its first pod CIDR is missing or too small")
		}
		cfg.Tunnel[i] = a.Unmap()
	}
	return nil
}

// minMTU is the minimum MTU of a WireGuard device, in bytes. It is below that
// of any practical path.
const minMTU = 576

func (cfg *Config) deviceName(slot uint8) string { return fmt.Sprint(cfg.Name, slot) }

// Open creates or adopts the devices, using the keys in the state
// directory or generating new ones. It restores the saved peers, so that
// handshakes start before the agent has synced.
//
// Recoverable failures, such as a port conflict or a process that fails to
// start, are not returned. Status reports them and Run retries them, so call
// Run immediately.
func Open(ctx context.Context, cfg Config) (_ *WireGuard, err error) {
	w, err := newWireGuard(cfg)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			w.release()
		}
	}()
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.loadSlots(); err != nil {
		return nil, err
	}
	w.loadPeers()
	for _, s := range w.inUse() {
		if err := w.reconcileSlot(ctx, s, time.Now()); err != nil && errors.Is(err, errPermanent) {
			return nil, err
		}
	}
	w.step(ctx, time.Now())
	return w, nil
}

// newWireGuard returns a WireGuard without slots, for the calling thread's
// network namespace.
func newWireGuard(cfg Config) (_ *WireGuard, err error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	w := &WireGuard{
		cfg: cfg, log: cfg.Log, wakeup: make(chan struct{}, 1), peers: newPeers(), repairs: map[string]uint64{},
		view: view{established: map[pair]bool{}, changed: make(chan struct{})},
	}
	w.peers.transitEndpoint = cfg.TransitEndpoint
	w.saved = &peersFile{path: filepath.Join(cfg.StateDir, peersName)}
	w.sessions = sessionTracker{keepalive: cfg.Keepalive, rtt: cfg.RTT, peers: w.peers, saved: w.saved, view: &w.view}
	if w.netns, err = namespace.Current(); err != nil {
		return nil, err
	}
	if w.links, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
		w.netns.Close()
		return nil, fmt.Errorf("opening a netlink socket: %w", err)
	}
	w.napi = napi.New()
	return w, nil
}

// loadSlots reads which slots are in use and their keys. A node without any
// gets a key in slot 0.
func (w *WireGuard) loadSlots() error {
	state, err := loadSlotState(w.cfg.StateDir, w.log)
	if err != nil {
		return err
	}
	for _, saved := range state.Slots {
		key, err := loadKey(keyFile(w.cfg.StateDir, saved.Slot))
		if err != nil {
			return err
		}
		w.slots[saved.Slot] = w.newSlot(saved.Slot, key, saved.Made)
	}
	w.preferred = state.Preferred
	if len(state.Slots) == 0 {
		key, err := makeKey(keyFile(w.cfg.StateDir, 0))
		if err != nil {
			return err
		}
		w.slots[0] = w.newSlot(0, key, time.Now().UTC().Round(0))
		w.preferred = 0
	}
	return w.saveSlots()
}

// saveSlots saves the slots to disk and publishes them to Keys.
func (w *WireGuard) saveSlots() error {
	state := slotState{Preferred: w.preferred}
	var keys []identity.TunnelKey
	for _, s := range w.inUse() {
		state.Slots = append(state.Slots, savedSlot{Slot: s.number, Made: s.created})
		key := identity.TunnelKey{Slot: s.number, Key: s.public, Port: w.cfg.Ports[s.number]}
		if s.number == w.preferred {
			keys = slices.Insert(keys, 0, key)
		} else {
			keys = append(keys, key)
		}
	}
	if err := state.save(w.cfg.StateDir); err != nil {
		return err
	}
	w.view.mu.Lock()
	defer w.view.mu.Unlock()
	w.view.keys = keys
	w.view.notify()
	return nil
}

// inUse returns the slots that have a key.
func (w *WireGuard) inUse() (list []*slot) {
	for _, s := range w.slots {
		if s != nil {
			list = append(list, s)
		}
	}
	return list
}

// Close saves the peers and releases all handles. Devices, peers, routes and
// rules remain.
func (w *WireGuard) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	err := w.saved.flush(w.peers)
	w.release()
	return err
}

func (w *WireGuard) release() {
	for _, s := range w.inUse() {
		s.disconnect()
	}
	if w.links != nil {
		w.links.Close()
	}
	w.napi.Close()
	w.netns.Close()
}

// Keys returns the public keys of the slots that are in use, the preferred one first.
func (w *WireGuard) Keys() []identity.TunnelKey {
	w.view.mu.Lock()
	defer w.view.mu.Unlock()
	return slices.Clone(w.view.keys)
}

// Changed returns a channel that is closed when a session is next established
// or lost. Call it again after each change.
func (w *WireGuard) Changed() <-chan struct{} {
	w.view.mu.Lock()
	defer w.view.mu.Unlock()
	return w.view.changed
}

// Shaken reports whether a session is established between a local slot and a
// node's remote slot. Idle sessions count, because the next packet renews them.
func (w *WireGuard) Shaken(node identity.NodeName, local, remote uint8) bool {
	w.view.mu.Lock()
	defer w.view.mu.Unlock()
	return w.view.established[pair{node, local, remote}]
}

// set records whether a pair has a session.
func (v *view) set(p pair, established bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.established[p] == established {
		return
	}
	if established {
		v.established[p] = true
	} else {
		delete(v.established, p)
	}
	v.notify()
}

// notify wakes the callers waiting on Changed. v.mu must be held.
func (v *view) notify() {
	close(v.changed)
	v.changed = make(chan struct{})
}
