package datapath

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
)

// NativeLease is how long a node may send natively after it has sent a probe that was
// answered. It ends before TCP's third retransmission, at 1.4 s; the next is at 3 s.
const NativeLease = 1300 * time.Millisecond

var nativeMaps = []string{bpfMapNativePaths, bpfMapNativeSources, bpfMapNativeMessages}

// Native writes the maps for native routing; see bpf/lib/native.h. It is not safe for
// concurrent use.
type Native struct {
	// link is the underlay interface, or 0 if native routing is off.
	link     int
	paths    table[bpfIpAddr, bpfNativePath]
	sources  table[bpfIpAddr, bpfNativeSource]
	messages *ebpf.Map
	// announced has the keys in sources, by node.
	announced map[netip.Addr][]bpfIpAddr
	// sides has the further keys in paths, by node.
	sides map[netip.Addr][2]netip.Addr
}

// NativePod is a local pod's identity, and the first announcement that has it.
type NativePod struct {
	Identity   identity.Number
	Generation uint32
}

// NativePath allows pods to send to a node natively. The zero value allows nothing.
type NativePath struct {
	Hop NextHop
	// Expires is the end of the lease, for IPv4 and IPv6.
	Expires [2]time.Time
	// Generation is that of the announcement that the node has acknowledged.
	Generation uint32
	// Sides has the node's pod-side addresses, if it routes node ports natively.
	Sides [2]netip.Addr
}

// Native returns nil unless Config.NativeRouting is in effect.
func (d *Datapath) Native() *Native {
	if d.native.link == 0 {
		return nil
	}
	return &d.native
}

// disableNative shrinks the maps. If the previous agent used them, it may have crashed
// without telling the other nodes, so its programs stay until their leases have ended.
func disableNative(spec *ebpf.CollectionSpec, pinDir string) {
	for _, name := range nativeMaps {
		spec.Maps[name].MaxEntries = 1
	}
	spec.Maps[bpfMapNativeMessages].MaxEntries = uint32(os.Getpagesize())
	if m, err := ebpf.LoadPinnedMap(filepath.Join(pinDir, bpfMapNativeSources), nil); err == nil {
		defer m.Close()
		if m.MaxEntries() > 1 {
			time.Sleep(NativeLease)
		}
	}
}

// configure adds the programs' variable. It keeps the previous agent's sources, which
// may still be sending, but not its paths, whose generations mean nothing to this one.
func (n *Native) configure(cfg Config, all *bpfMaps, variables map[string]any) error {
	if !cfg.NativeRouting || cfg.Chained || cfg.UnderlayIndex == 0 {
		return nil
	}

	link, err := netlink.LinkByIndex(cfg.UnderlayIndex)
	if err != nil {
		return fmt.Errorf("find the underlay interface, device %d: %w", cfg.UnderlayIndex, err)
	}
	if link.Attrs().EncapType != "ether" {
		return nil
	}

	n.link = cfg.UnderlayIndex
	variables["native_ifindex"] = uint32(cfg.UnderlayIndex)
	n.paths.m = all.NativePaths
	n.sources.m = all.NativeSources
	n.messages = all.NativeMessages
	n.announced = map[netip.Addr][]bpfIpAddr{}
	n.sides = map[netip.Addr][2]netip.Addr{}
	for ip, source := range n.sources.scan(&err) {
		n.announced[source.Node.addr()] = append(n.announced[source.Node.addr()], ip)
	}
	return errors.Join(err, replaceEntries(all.NativePaths, map[bpfIpAddr]bpfNativePath{}))
}

// SetPods replaces the local pods.
func (n *Native) SetPods(pods map[netip.Addr]NativePod) (err error) {
	var errs []error
	for ip, old := range maps.Collect(n.paths.scan(&err)) {
		if _, keep := pods[ip.addr()]; !keep && old.Identity != 0 {
			errs = append(errs, n.paths.del(ip))
		}
	}
	for ip, pod := range pods {
		errs = append(errs, n.paths.put(toIP(ip), bpfNativePath{Identity: uint32(pod.Identity), Generation: pod.Generation}))
	}
	return errors.Join(append(errs, err)...)
}

// SetPath sets the path to the node with an underlay address.
func (n *Native) SetPath(node netip.Addr, path NativePath) error {
	for _, side := range n.sides[node] {
		if side.IsValid() && !slices.Contains(path.Sides[:], side) {
			if err := n.paths.del(toIP(side)); err != nil {
				return err
			}
		}
	}

	if path == (NativePath{}) {
		delete(n.sides, node)
		return n.paths.del(toIP(node))
	}
	n.sides[node] = path.Sides

	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		return fmt.Errorf("read the monotonic clock: %w", err)
	}

	value := bpfNativePath{Macs: path.Hop, Generation: path.Generation}
	for i, expires := range path.Expires {
		if left := time.Until(expires); left > 0 {
			value.Expires[i] = uint64(now.Nano() + int64(left))
		}
	}

	errs := []error{n.paths.write(toIP(node), value)}
	for _, side := range path.Sides {
		if side.IsValid() {
			errs = append(errs, n.paths.write(toIP(side), value))
		}
	}
	return errors.Join(errs...)
}

// SetSources replaces the pods that a node has announced. Unchanged ones remain even
// after an error.
func (n *Native) SetSources(node netip.Addr, pods map[netip.Addr]identity.Number) error {
	var keys []bpfIpAddr
	var failed error
	for _, ip := range n.announced[node] {
		if _, keep := pods[ip.addr()]; keep {
			continue
		}
		source, _, err := n.sources.get(ip)
		if source.Node == toIP(node) { // Its pod CIDR may be another node's by now.
			err = n.sources.del(ip)
		}
		if err != nil {
			keys = append(keys, ip)
			failed = err
		}
	}

	for ip, id := range pods {
		keys = append(keys, toIP(ip))
		if err := n.sources.put(toIP(ip), bpfNativeSource{Node: toIP(node), Identity: uint32(id)}); err != nil {
			failed = err
		}
	}

	n.announced[node] = keys
	if len(keys) == 0 {
		delete(n.announced, node)
	}
	return failed
}

// SourceNodes returns the nodes that have sources, including the previous agent's.
func (n *Native) SourceNodes() []netip.Addr { return slices.Collect(maps.Keys(n.announced)) }
