package datapath

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/routedump"
)

// filterPriority is the highest tc priority. Cilium's filters use it too, and
// their verdict ends the chain. Within a priority, the kernel runs the newest
// filter first, and a replaced filter keeps its position (net/sched/cls_bpf.c).
// To move to the front without missing a packet, a filter is therefore added
// again under another handle. Each name has two handles for this, which no
// other software uses: Cilium's is 1.
const filterPriority = 1

// fallbackPriority is used if a non-BPF filter holds filterPriority, which then
// accepts no BPF filter. Ours runs after it, and Problems reports that. The
// programs for external clients run after the guard.
const (
	fallbackPriority        = 0xca
	fallbackPriorityOutside = 0xcb
)

// filterPosition identifies a filter among those of one device and direction.
type filterPosition struct {
	priority uint16
	handle   uint32
}

func positionOf(f netlink.Filter) filterPosition {
	return filterPosition{f.Attrs().Priority, f.Attrs().Handle}
}

// filterPositions returns a name's two positions at filterPriority, and its
// fallback position.
func filterPositions(name string) (first, second, late filterPosition) {
	if strings.HasPrefix(name, outsidePrefix) {
		return filterPosition{filterPriority, 0xcb05}, filterPosition{filterPriority, 0xcb06},
			filterPosition{fallbackPriorityOutside, 0xca05}
	}
	if strings.HasPrefix(name, deliveryLinkPrefix) { // shares its hook with the policy program
		return filterPosition{filterPriority, 0xcc05}, filterPosition{filterPriority, 0xcc06},
			filterPosition{fallbackPriorityOutside, 0xca05}
	}
	return filterPosition{filterPriority, 0xca05}, filterPosition{filterPriority, 0xca06},
		filterPosition{fallbackPriority, 0xca05}
}

// choosePosition returns the position for the named filter, given the device's
// filters in execution order. The filter stays in place unless a foreign one
// precedes it.
func choosePosition(name string, filters []netlink.Filter) filterPosition {
	if strings.HasPrefix(name, interceptPrefix) { // follows our other filters; see anchor
		return filterPosition{filterPriority + 1, 0xcd05}
	}

	first, second, late := filterPositions(name)
	others := false
	for _, f := range filters {
		attrs := f.Attrs()
		switch {
		case attrs.Priority != filterPriority:
		case f.Type() != "bpf" || attrs.Protocol != unix.ETH_P_ALL:
			return late
		case !isOurs(f):
			others = true
		case isNamed(f, name) && !others:
			return positionOf(f)
		case isNamed(f, name) && positionOf(f) == first:
			return second
		}
	}
	return first
}

// setFilter installs prog in the device's clsact qdisc, ahead of foreign
// filters and replacing our previous one.
func setFilter(name string, ifindex int, at hook, prog *ebpf.Program) error {
	isPod := strings.HasPrefix(name, podLinkPrefix) || strings.HasPrefix(name, toPodPrefix)
	switch err := ensureClsact(ifindex, isPod); {
	case errors.Is(err, errIngressQdisc) && at == ingress: // That qdisc will do.
	case err != nil:
		return err
	}

	filters, err := listFilters(ifindex, at)
	if err != nil {
		return err
	}

	place := choosePosition(name, filters)
	attrs := netlink.FilterAttrs{
		LinkIndex: ifindex, Parent: at.parent(), Priority: place.priority, Handle: place.handle,
		Protocol: unix.ETH_P_ALL,
	}
	ours := &netlink.BpfFilter{
		FilterAttrs: attrs, Fd: prog.FD(), Name: filterName(name), DirectAction: true,
	}
	if err := netlink.FilterReplace(ours); err != nil {
		return fmt.Errorf("attaching %s to device %d as a filter: %w", name, ifindex, err)
	}
	return removeFilters(filters, func(f netlink.Filter) bool {
		return isNamed(f, name) && positionOf(f) != place
	})
}

// removeFilter removes our named filter from the device, if it exists.
func removeFilter(name string, ifindex int, at hook) error {
	filters, err := listFilters(ifindex, at)
	if err != nil {
		return err
	}
	return removeFilters(filters, func(f netlink.Filter) bool { return isNamed(f, name) })
}

// removeNamedFilters removes our named filter from every device but except,
// which may be 0.
func removeNamedFilters(name string, at hook, except int) error {
	links, err := routedump.Retry(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("listing links: %w", err)
	}
	var errs []error
	for _, link := range links {
		if index := link.Attrs().Index; index != except {
			errs = append(errs, removeFilter(name, index, at))
		}
	}
	return errors.Join(errs...)
}

// listFilters returns a device's filters in execution order. It returns none if
// the device or its clsact qdisc is missing.
func listFilters(ifindex int, at hook) ([]netlink.Filter, error) {
	device := &netlink.Device{Index: ifindex}
	filters, err := routedump.Retry(func() ([]netlink.Filter, error) { return netlink.FilterList(device, at.parent()) })
	if errors.Is(err, unix.ENODEV) || errors.Is(err, unix.EINVAL) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("listing the filters of device %d: %w", ifindex, err)
	}
	return filters, nil
}

// removeFilters removes the unwanted filters. It ignores those that are already
// gone, with or without their device.
func removeFilters(filters []netlink.Filter, unwanted func(netlink.Filter) bool) error {
	var errs []error
	for _, f := range filters {
		if !unwanted(f) {
			continue
		}
		err := netlink.FilterDel(f)
		if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENODEV) {
			errs = append(errs, fmt.Errorf("removing the filter of device %d: %w",
				f.Attrs().LinkIndex, err))
		}
	}
	return errors.Join(errs...)
}

func filterName(name string) string { return "causeway-" + name }

// isOurs reports whether Causeway installed the filter, under any name.
func isOurs(f netlink.Filter) bool {
	bpf, ok := f.(*netlink.BpfFilter)
	return ok && strings.HasPrefix(bpf.Name, filterName(""))
}

func isNamed(f netlink.Filter, name string) bool {
	bpf, ok := f.(*netlink.BpfFilter)
	return ok && bpf.Name == filterName(name)
}

// parent returns the hook's parent handle in a clsact qdisc.
func (h hook) parent() uint32 {
	if h == egress {
		return netlink.HANDLE_MIN_EGRESS
	}
	return netlink.HANDLE_MIN_INGRESS
}
