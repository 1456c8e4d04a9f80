package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const podLinkPrefix = "pod-"

func podLinkName(ifindex int) string { return podLinkPrefix + strconv.Itoa(ifindex) }

func (d *Datapath) podProgram() *ebpf.Program { return cmp.Or(d.chained.FromChainedPod, d.pod.FromPod) }

func (d *Datapath) attachPod(ifindex int) error {
	// The return path of a translated connection comes first.
	if err := d.attachDelivery(ifindex); err != nil {
		return err
	}
	return d.attacher.device(podLinkName(ifindex), ifindex, ingress, d.podProgram())
}

// admitPod is attachPod, but fails for a pod whose ingress policy could not be enforced.
func (d *Datapath) admitPod(ifindex int) error {
	if err := d.attachPod(ifindex); err != nil || d.attacher.mode == AttachTCX {
		return err
	}
	return ensureClsact(ifindex, true)
}

// detachPod detaches the programs from a pod's veth. It first sets the veth
// down, so that no packet from the pod passes unchecked.
func (d *Datapath) detachPod(ifindex int) error {
	if l, err := netlink.LinkByIndex(ifindex); err == nil && l.Type() == "veth" && isPodLink(l) {
		// ENODEV means that the veth was just deleted with its namespace.
		if err := netlink.LinkSetDown(l); err != nil && !errors.Is(err, unix.ENODEV) {
			return fmt.Errorf("setting %s down: %w", l.Attrs().Name, err)
		}
	}
	d.tracker.forgetPod(ifindex)
	return errors.Join(
		d.attacher.remove(podLinkName(ifindex)), d.attacher.removeFilter(podLinkName(ifindex), ifindex, ingress),
		d.attacher.remove(toPodName(ifindex)), d.attacher.removeFilter(toPodName(ifindex), ifindex, egress),
		d.detachDelivery(ifindex),
	)
}

// reattachPods attaches this version's program to the pods that a previous
// agent connected.
func (d *Datapath) reattachPods() error {
	indexes, err := d.podDevices()
	if err != nil {
		return err
	}

	var errs []error
	for ifindex := range indexes {
		if _, err := netlink.LinkByIndex(ifindex); err != nil {
			errs = append(errs, d.attacher.remove(podLinkName(ifindex))) // The pod was deleted while no agent ran.
			continue
		}
		if err := d.attachPod(ifindex); err != nil {
			if _, gone := netlink.LinkByIndex(ifindex); isLinkNotFound(gone) {
				err = d.attacher.remove(podLinkName(ifindex))
			}
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// podDevices returns the interface indexes found in the endpoint map or in
// pinned links.
func (d *Datapath) podDevices() (map[int]bool, error) {
	indexes := make(map[int]bool)
	names, err := d.attacher.names(podLinkPrefix)
	for _, name := range names {
		ifindex, convErr := strconv.Atoi(strings.TrimPrefix(name, podLinkPrefix))
		if convErr != nil || !d.attacher.hasDevice(name) {
			err = errors.Join(err, d.attacher.remove(name))
			continue
		}
		indexes[ifindex] = true
	}

	for _, v := range d.Maps.endpoints.all(&err) {
		indexes[int(v.Ifindex)] = true
	}
	return indexes, err
}
