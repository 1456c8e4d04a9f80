package datapath

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/routedump"
)

// errIngressQdisc means that a device can have no egress filters.
var errIngressQdisc = errors.New("the interface has an ingress qdisc, so no BPF program can see the packets " +
	"that it sends: move its filters to a clsact qdisc, or use Linux 6.6 or later")

// ensureClsact gives a device a clsact qdisc, unless it has one. Only a pod's veth may lose
// an ingress qdisc for that.
func ensureClsact(ifindex int, isPod bool) error {
	err := addClsact(ifindex)
	if !errors.Is(err, unix.EEXIST) {
		return err
	}

	// An ingress qdisc takes the same place. It accepts egress filters too, but runs them
	// on ingress, so that a pod's incoming packets would miss its policy.
	kind, err := qdiscKind(ifindex, netlink.HANDLE_CLSACT)
	if err != nil || kind != "ingress" {
		return err
	}
	if !isPod {
		return errIngressQdisc
	}
	return replaceIngressQdisc(ifindex)
}

// replaceIngressQdisc changes an ingress qdisc to clsact. It keeps the bandwidth plugin's
// filter, and fails if there is one that it cannot recreate.
func replaceIngressQdisc(ifindex int) error {
	filters, err := listFilters(ifindex, ingress)
	if err != nil {
		return err
	}

	ifb := 0
	for _, f := range filters {
		if isOurs(f) {
			continue
		}
		ifb = shaperOf(f)
		if ifb == 0 {
			return errIngressQdisc
		}
	}

	if err := netlink.QdiscDel(&netlink.Ingress{QdiscAttrs: clsactOf(ifindex).QdiscAttrs}); err != nil {
		return fmt.Errorf("remove the ingress qdisc of device %d: %w", ifindex, err)
	}
	if err := addClsact(ifindex); err != nil || ifb == 0 {
		return err
	}
	return addShaperFilter(ifindex, ingress, nil, ifb)
}

// qdiscKind returns the kind of a device's qdisc with a parent, or "" if it has none.
func qdiscKind(ifindex int, parent uint32) (string, error) {
	device := &netlink.Device{Index: ifindex}
	qdiscs, err := routedump.Retry(func() ([]netlink.Qdisc, error) { return netlink.QdiscList(device) })
	if err != nil {
		return "", fmt.Errorf("listing the qdiscs of device %d: %w", ifindex, err)
	}

	for _, q := range qdiscs {
		if q.Attrs().Parent == parent {
			return q.Type(), nil
		}
	}
	return "", nil
}

func addClsact(ifindex int) error {
	if err := netlink.QdiscAdd(clsactOf(ifindex)); err != nil {
		return fmt.Errorf("adding a clsact qdisc to device %d: %w", ifindex, err)
	}
	return nil
}

// clsactOf returns a device's clsact qdisc, which holds the filters of both
// directions.
func clsactOf(ifindex int) *netlink.GenericQdisc {
	return &netlink.GenericQdisc{
		LinkIndex: ifindex, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT,
		QdiscType: "clsact",
	}
}

// removeClsact removes the qdisc and all of its filters, if it exists.
func removeClsact(ifindex int) error {
	err := netlink.QdiscDel(clsactOf(ifindex))
	if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("removing the clsact qdisc of device %d: %w", ifindex, err)
	}
	return nil
}
