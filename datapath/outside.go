package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	outsideEgressName  = outsidePrefix + "egress"
	outsideIngressName = outsidePrefix + "ingress"
	outsidePrefix      = "outside-"
)

// loadOutside loads the programs for external clients, if there is an underlay
// interface.
func (d *Datapath) loadOutside(cfg Config, variables map[string]any, l *loader) error {
	if cfg.UnderlayIndex == 0 {
		return nil
	}

	link, err := netlink.LinkByIndex(cfg.UnderlayIndex)
	if err != nil {
		return fmt.Errorf("find the underlay interface, device %d: %w", cfg.UnderlayIndex, err)
	}

	if linkHeaders[link.Attrs().EncapType] == ethernetHeader {
		d.underlay = cfg.UnderlayIndex
	}

	if err := l.load(&d.outside, _OutsideBytes, variables); err != nil {
		return err
	}
	if err := l.maps[bpfMapBalancerProgram].Put(uint32(0), d.outside.BalanceAllowed); err != nil {
		return fmt.Errorf("put the load balancer behind the host firewall: %w", err)
	}

	d.guardedHost = cfg.GuardedHost
	if err := l.load(&d.otherLinks, _OtherLinksBytes, variables); err != nil {
		return err
	}

	if cfg.Chained || (cfg.L3Interfaces == "" && d.underlay != 0) {
		return nil
	}

	d.l3Names = strings.Fields(cfg.L3Interfaces)
	d.underlayIndex = cfg.UnderlayIndex
	return l.load(&d.outsideL3, _OutsideL3Bytes, variables)
}

// attachOutside attaches the programs to the underlay interface, detaches them
// from any that a previous agent used, and then serves the other interfaces.
func (d *Datapath) attachOutside(cfg Config) error {
	d.serving = linkSet{
		attacher: &d.attacher, prefix: outsidePrefix, egress: d.outside.ToOutside,
		ingress: d.outside.FromOutside,
	}

	var err error
	if d.underlay == 0 {
		err = errors.Join(d.attacher.detach(outsideEgressName, egress), d.attacher.detach(outsideIngressName, ingress))
	} else {
		err = errors.Join(
			d.attacher.move(outsideEgressName, d.underlay, egress, d.outside.ToOutside),
			d.attacher.move(outsideIngressName, d.underlay, ingress, d.outside.FromOutside),
		)
	}

	if err != nil {
		return err
	}
	_, err = d.ServeLinks()
	return err
}

// ServeLinks serves external clients on the node's current interfaces, and
// returns the node IPs that are served. Call it whenever interfaces or
// addresses change. It acts on the calling thread's network namespace.
func (d *Datapath) ServeLinks() ([]netip.Addr, error) {
	d.linksMu.Lock()
	defer d.linksMu.Unlock()

	links, err := listNodeLinks()
	if err != nil {
		return nil, err
	}

	var serve []int
	addresses := []netip.Addr{d.node}
	if d.outside.FromOutside != nil {
		serve = uplinks(links)
		if d.isChained { // There the programs only enforce the node firewall.
			serve = append(serve, foreignOverlays(links)...)
		}
		serve = slices.DeleteFunc(serve, func(index int) bool {
			return index == d.underlay || index == d.tunnel
		})
		addresses = nodeAddresses(links)
		if !slices.Contains(addresses, d.node) {
			addresses = append(addresses, d.node)
		}
	}

	d.attachment.Store(attachmentOf(links, append([]int{d.underlay}, serve...), addresses))
	// Write the addresses first: a packet to an unknown address is treated as
	// another machine's.
	err = d.setOwnAddresses(addresses)

	d.pluginEncrypts.Store(d.isChained && slices.ContainsFunc(links, isPluginWireGuard))
	overlay := withBit(0, 1, slices.ContainsFunc(links, isPodOverlay))
	err = errors.Join(err, d.settings.put(uint32(bpfSettingSETTING_POD_OVERLAY), uint32(overlay)))

	hidden := withBit(0, 1, hasHiddenPaths(links))
	err = errors.Join(err, d.settings.put(uint32(bpfSettingSETTING_HIDDEN_PATHS), uint32(hidden)))

	var wires []int
	if holdsOnlyAddresses(links, d.underlay) {
		wires = uplinks(links)
	}
	_, guardErr := d.guarded.attachOnly(wires, nil)

	l3, problems := l3Links(links, d.l3Names, d.underlayIndex)
	others, uncovered, othersErr := d.programsForOthers(links, slices.Concat(serve, l3))
	for _, index := range l3 {
		others[index] = programPair{d.outsideL3.ToOutsideL3, d.outsideL3.FromOutsideL3}
	}
	d.l3Problems.Set(append(problems, uncovered...)...)

	attached, attachErr := d.serving.attachOnly(serve, others)
	return addresses, errors.Join(err, guardErr, othersErr, attachErr, d.interceptor.attach(links),
		d.masqueradeOn(links, append(attached, d.underlay)))
}

// setOwnAddresses replaces the map of the node's addresses.
func (d *Datapath) setOwnAddresses(addresses []netip.Addr) error {
	var errs []error
	keep := map[bpfOwnAddress]bool{}
	for _, a := range addresses {
		key := bpfOwnAddress{Address: toIP(a)}
		keep[key] = true
		errs = append(errs, d.Maps.ownAddresses.put(key, 1))
	}

	var err error
	for key := range d.Maps.ownAddresses.all(&err) {
		if !keep[key] {
			errs = append(errs, d.Maps.ownAddresses.del(key))
		}
	}
	return errors.Join(append(errs, err)...)
}

// namespaceCookie returns the cookie by which BPF programs identify the calling
// thread's network namespace.
func namespaceCookie() (uint64, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("opening a socket in the node's network namespace: %w", err)
	}
	defer unix.Close(fd)
	cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
	if err != nil {
		return 0, fmt.Errorf("get the cookie of the node's network namespace: %w", err)
	}
	return cookie, nil
}
