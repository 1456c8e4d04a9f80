package datapath

import (
	"errors"
	"strconv"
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
	return errors.Join(d.attacher.remove(name), d.attacher.removeFilter(name, ifindex, egress))
}
