package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// interceptPrefix, followed by an interface index, names the attachments of
// bpf/intercept.c.
const interceptPrefix = "intercept-"

// Interceptor encrypts the pod traffic within a chained cluster, and tells other nodes
// the pods behind masqueraded connections; see bpf/intercept.c.
type Interceptor struct {
	programs interceptPrograms
	entries  table[bpfInterceptKey, bpfIpAddr]
	attacher *attacher
	// underlay is the index of the underlay interface.
	underlay int
	// attached holds the names of the attachments. It is nil until they are known.
	attached  []string
	attachErr atomic.Pointer[error]
}

// Interceptor returns the interceptor. Its entries apply only with [Config.EncryptPods].
func (d *Datapath) Interceptor() *Interceptor { return &d.interceptor }

// InterceptEntry is either an IP of another node, or pod IPs whose packets are
// dropped while the address map has no node for them.
type InterceptEntry struct {
	Prefix netip.Prefix
	// Node is the node's underlay address, and zero for pod IPs.
	Node netip.Addr
}

func (e InterceptEntry) key() bpfInterceptKey {
	kind := bpfInterceptKindINTERCEPT_CLOSED
	prefix := toPrefixKey(e.Prefix)
	if e.Node.IsValid() {
		kind = bpfInterceptKindINTERCEPT_NODE
	}
	return bpfInterceptKey{PrefixLen: prefix.PrefixLen, Kind: uint8(kind), Address: prefix.Address}
}

// Put adds an entry, or moves an IP to another node.
func (i *Interceptor) Put(e InterceptEntry) error { return i.entries.write(e.key(), toIP(e.Node)) }

// Delete removes an entry, if it exists.
func (i *Interceptor) Delete(e InterceptEntry) error { return i.entries.del(e.key()) }

// Entries includes those of the previous agent.
func (i *Interceptor) Entries() (all []InterceptEntry, err error) {
	for key, node := range i.entries.scan(&err) {
		prefix := bpfAddressKey{PrefixLen: key.PrefixLen, Address: key.Address}
		e := InterceptEntry{Prefix: newAddressEntry(prefix, bpfAddress{}).Prefix}
		if bpfInterceptKind(key.Kind) == bpfInterceptKindINTERCEPT_NODE {
			e.Node = netip.AddrFrom16(node.Bytes).Unmap()
		}
		all = append(all, e)
	}
	return all, err
}

// Err returns why an interface lacks the program, or nil.
func (i *Interceptor) Err() error {
	if err := i.attachErr.Load(); err != nil {
		return *err
	}
	return nil
}

func (i *Interceptor) load(cfg Config, a *attacher, variables map[string]any, l *loader) error {
	i.entries.m = l.maps[bpfMapIntercepts]
	i.attacher = a
	i.underlay = cfg.UnderlayIndex

	// Cilium forwards its pods' packets past the host stack, and enforces the policies on them.
	var err error
	if cfg.EncryptPods || (cfg.Chained && !cfg.BesideCilium) {
		err = l.load(&i.programs, _InterceptBytes, variables)
	}

	if err != nil || cfg.EncryptPods {
		return err
	}

	// A program that encrypts needs the entries, so it goes first.
	var links []nodeLink
	if i.programs.InterceptL2 != nil {
		if links, err = listNodeLinks(); err != nil {
			return err
		}
	}

	if err := i.attach(links); err != nil {
		return err
	}

	stale, err := i.Entries()
	for _, e := range stale {
		err = errors.Join(err, i.Delete(e))
	}
	return err
}

// attach puts the programs on the links that lead to other nodes, and on no others.
func (i *Interceptor) attach(links []nodeLink) (err error) {
	if i.attached == nil {
		i.attached = i.attacher.interceptors()
	}

	names := []string{}
	for _, l := range links {
		a := l.Attrs()
		prog := i.programs.InterceptL2
		if prog == nil || (a.Index != i.underlay && !isUplink(l) && !isForeignTunnel(l)) {
			continue
		}

		if linkHeaders[a.EncapType] == noHeader {
			prog = i.programs.InterceptL3
		}
		if l.Type() == "wireguard" {
			prog = i.programs.InterceptWg
		}

		name := interceptPrefix + strconv.Itoa(a.Index)
		names = append(names, name)
		if failed := i.attacher.device(name, a.Index, egress, prog); failed != nil {
			if _, gone := netlink.LinkByIndex(a.Index); !isLinkNotFound(gone) {
				err = errors.Join(err, fmt.Errorf("interface %s: %w", a.Name, failed))
			}
		}
	}

	for _, name := range i.attached {
		if !slices.Contains(names, name) {
			err = errors.Join(err, i.attacher.detach(name, egress))
		}
	}

	i.attached = names
	i.attachErr.Store(&err)
	return err
}

// interceptors returns the names of the attachments that are in the kernel.
func (a *attacher) interceptors() []string {
	pinned, _ := a.names(interceptPrefix)
	return append(pinned, filterNames(interceptPrefix)...)
}

// isForeignTunnel reports whether a link may be a primary CNI plugin's overlay.
func isForeignTunnel(l nodeLink) bool {
	a := l.Attrs()
	header, known := linkHeaders[a.EncapType]
	return known && a.RawFlags&unix.IFF_LOOPBACK == 0 && !strings.HasPrefix(a.Alias, ownAlias) &&
		(header == noHeader || l.Type() == "vxlan" || l.Type() == "geneve")
}

// isPodOverlay reports whether a link is a primary CNI plugin's overlay that is in use.
func isPodOverlay(l nodeLink) bool {
	return isForeignTunnel(l) && len(l.sources) > 0 && slices.Contains([]string{"vxlan", "geneve", "ipip"}, l.Type())
}

// pluginWireGuardNames start the names of the WireGuard devices of Calico, Flannel, Cilium and Antrea.
// The type alone would also match an administrator's VPN.
var pluginWireGuardNames = []string{"wireguard.cali", "wg-v6.cali", "flannel-wg", "cilium_wg", "antrea-wg"}

func isPluginWireGuard(l nodeLink) bool {
	return slices.ContainsFunc(pluginWireGuardNames, func(name string) bool {
		return strings.HasPrefix(l.Attrs().Name, name)
	})
}

// PluginEncrypts reports whether the last [Datapath.ServeLinks] has found that a primary CNI plugin
// encrypts its pods' traffic.
func (d *Datapath) PluginEncrypts() bool { return d.pluginEncrypts.Load() }

// OverlayIPs returns the addresses of other software's tunnel devices, in the
// calling thread's network namespace.
func OverlayIPs() (ips []netip.Addr, _ error) {
	links, err := listNodeLinks()
	return nodeAddresses(slices.DeleteFunc(links, func(l nodeLink) bool { return !isForeignTunnel(l) })), err
}

// anchor returns the position of a new tcx link. Programs run first, because
// another's verdict may end the chain. The interceptor's does, so it follows the
// host firewall and the NAT of bpf/outside.c.
func (a *attacher) anchor(name string, ifindex int) link.Anchor {
	if !strings.HasPrefix(name, interceptPrefix) {
		return link.Head()
	}

	for _, outside := range []string{outsideEgressName, nameOnLink(outsideEgressName, ifindex)} {
		l, err := link.LoadPinnedLink(a.path(outside), nil)
		if err != nil {
			continue
		}
		info, err := l.Info()
		_ = l.Close()
		if err == nil && info.TCX() != nil && int(info.TCX().Ifindex) == ifindex {
			return link.AfterLinkByID(info.ID)
		}
	}
	return link.Head()
}
