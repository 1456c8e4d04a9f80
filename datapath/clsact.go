package datapath

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Our filters have the first priority that there is, as Cilium's have, whose verdict is the last: it does not return to those that follow. Within a priority the kernel
// asks the newest filter first, and one that is replaced keeps its place (net/sched/cls_bpf.c). So a filter comes to the front by being added with another handle, and no packet is
// missed. Each name has two handles for that, which nobody else has: Cilium's is 1.
const filterPriority = 1

// latePriority is for a device where a filter of another kind has the first priority, which then takes no programs: ours comes after it, and
// Problems tells. Filters of the release before are there too. The programs for clients outside come after the guard.
const (
	latePriority        = 0xca
	latePriorityOutside = 0xcb
)

// filterPlace is where a filter is among those of a device and direction.
type filterPlace struct {
	priority uint16
	handle   uint32
}

func placeOf(f netlink.Filter) filterPlace {
	return filterPlace{f.Attrs().Priority, f.Attrs().Handle}
}

// filterPlaces returns the two places of a name at the front, and the one behind other kinds.
func filterPlaces(name string) (first, second, late filterPlace) {
	if strings.HasPrefix(name, outsidePrefix) {
		return filterPlace{filterPriority, 0xcb05}, filterPlace{filterPriority, 0xcb06}, filterPlace{latePriorityOutside, 0xca05}
	}
	if strings.HasPrefix(name, flowLinkPrefix) { // beside the policy's program
		return filterPlace{filterPriority, 0xcc05}, filterPlace{filterPriority, 0xcc06}, filterPlace{latePriorityOutside, 0xca05}
	}
	return filterPlace{filterPriority, 0xca05}, filterPlace{filterPriority, 0xca06}, filterPlace{latePriority, 0xca05}
}

// choosePlace returns where the filter of a name belongs, among those that the kernel asks in this order: where it is, if nobody else's comes before it.
func choosePlace(name string, filters []netlink.Filter) filterPlace {
	first, second, late := filterPlaces(name)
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
			return placeOf(f)
		case isNamed(f, name) && placeOf(f) == first:
			return second
		}
	}
	return first
}

// setFilter puts prog into the device's clsact qdisc, in place of the one that was there, and before other people's.
func setFilter(name string, ifindex int, at hook, prog *ebpf.Program) error {
	if err := netlink.QdiscAdd(clsactOf(ifindex)); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("adding a clsact qdisc to device %d: %w", ifindex, err)
	}
	filters, err := listFilters(ifindex, at)
	if err != nil {
		return err
	}
	place := choosePlace(name, filters)
	attrs := netlink.FilterAttrs{LinkIndex: ifindex, Parent: at.parent(), Priority: place.priority, Handle: place.handle, Protocol: unix.ETH_P_ALL}
	if err := netlink.FilterReplace(&netlink.BpfFilter{FilterAttrs: attrs, Fd: prog.FD(), Name: filterName(name), DirectAction: true}); err != nil {
		return fmt.Errorf("attaching %s to device %d as a filter: %w", name, ifindex, err)
	}
	return removeFilters(filters, func(f netlink.Filter) bool { return isNamed(f, name) && placeOf(f) != place })
}

// clsactOf is the qdisc of a device that has programs for both directions.
func clsactOf(ifindex int) *netlink.GenericQdisc {
	return &netlink.GenericQdisc{
		QdiscAttrs: netlink.QdiscAttrs{LinkIndex: ifindex, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT},
		QdiscType:  "clsact",
	}
}

// removeClsact removes that qdisc with all of its filters; none there is no error.
func removeClsact(ifindex int) error {
	err := netlink.QdiscDel(clsactOf(ifindex))
	if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("removing the clsact qdisc of device %d: %w", ifindex, err)
	}
	return nil
}

// removeFilter takes our filter of that name off the device; none there is no error.
func removeFilter(name string, ifindex int, at hook) error {
	filters, err := listFilters(ifindex, at)
	if err != nil {
		return err
	}
	return removeFilters(filters, func(f netlink.Filter) bool { return isNamed(f, name) })
}

// removeNamedFilters takes our filter of that name off all devices but one; 0: off all.
func removeNamedFilters(name string, at hook, except int) error {
	links, err := Dump(netlink.LinkList)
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

// listFilters returns the filters of a device in the order in which the kernel asks them. A device that is gone, or has no clsact qdisc, has none.
func listFilters(ifindex int, at hook) ([]netlink.Filter, error) {
	device := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: ifindex}}
	filters, err := Dump(func() ([]netlink.Filter, error) { return netlink.FilterList(device, at.parent()) })
	if errors.Is(err, unix.ENODEV) || errors.Is(err, unix.EINVAL) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("listing the filters of device %d: %w", ifindex, err)
	}
	return filters, nil
}

// removeFilters removes those of the filters that are unwanted. One that is gone already, alone or with its device, is no error.
func removeFilters(filters []netlink.Filter, unwanted func(netlink.Filter) bool) error {
	var errs []error
	for _, f := range filters {
		if !unwanted(f) {
			continue
		}
		err := netlink.FilterDel(f)
		if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENODEV) {
			errs = append(errs, fmt.Errorf("removing the filter of device %d: %w", f.Attrs().LinkIndex, err))
		}
	}
	return errors.Join(errs...)
}

func filterName(name string) string { return "causeway-" + name }

// isOurs tells whether a filter is one of ours, of whichever name.
func isOurs(f netlink.Filter) bool {
	bpf, ok := f.(*netlink.BpfFilter)
	return ok && strings.HasPrefix(bpf.Name, filterName(""))
}

func isNamed(f netlink.Filter, name string) bool {
	bpf, ok := f.(*netlink.BpfFilter)
	return ok && bpf.Name == filterName(name)
}

// parent is the part of a clsact qdisc that has the filters of a place.
func (h hook) parent() uint32 {
	if h == egress {
		return netlink.HANDLE_MIN_EGRESS
	}
	return netlink.HANDLE_MIN_INGRESS
}
