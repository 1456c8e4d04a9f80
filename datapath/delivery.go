package datapath

import (
	"errors"
	"strconv"

	"golang.org/x/sys/unix"

	"causeway/identity"
)

// deliveryLinkPrefix names the attachments of bpf/delivery.c. It extends toPodPrefix,
// so that [Policies.reattach] removes the pins of deleted pods.
const deliveryLinkPrefix = toPodPrefix + "flows-"

func deliveryLinkName(ifindex int) string { return deliveryLinkPrefix + strconv.Itoa(ifindex) }

// attachDelivery attaches the program for packets from the node's stack to a pod.
func (d *Datapath) attachDelivery(ifindex int) error {
	return d.attacher.device(deliveryLinkName(ifindex), ifindex, egress, d.delivery.DeliverToPod)
}

func (d *Datapath) detachDelivery(ifindex int) error {
	name := deliveryLinkName(ifindex)
	return errors.Join(
		d.attacher.remove(name), d.attacher.removeFilter(name, ifindex, egress),
		d.attacher.remove(insideLinkName(ifindex)),
	)
}

// insideLinkName names the attachment on the pod's side of the veth with a host-side index.
func insideLinkName(ifindex int) string { return toPodPrefix + "inside-" + strconv.Itoa(ifindex) }

// worksInside reports whether pods get the program inside_pod. That needs tcx: a filter needs a qdisc
// in the pod, where sandboxes such as Kata add their own, and would outlive an uninstallation.
func (d *Datapath) worksInside() bool { return d.besideCilium && d.attacher.mode == AttachTCX }

// announceInside tells the socket programs about worksInside. The attach mode must be known.
func (d *Datapath) announceInside() error {
	return d.settings.put(uint32(bpfSettingSETTING_INSIDE_PODS), uint32(withBit(0, 1, d.worksInside())))
}

// attachInside attaches the program for the packets that Cilium redirects into a pod.
func (d *Datapath) attachInside(ep identity.Endpoint) error {
	if !d.worksInside() {
		return nil
	}

	var attachErr error
	err := inEndpoint(ep, func(ifindex int) error {
		attachErr = d.attacher.tcx(insideLinkName(ep.IfIndex), ifindex, ingress, d.delivery.InsidePod)
		return nil
	})
	if err != nil || errors.Is(attachErr, unix.ENODEV) {
		return nil // The pod is being deleted.
	}
	return attachErr
}
