package neighbours

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// directions are an interface's tc hooks.
var directions = []uint32{netlink.HANDLE_MIN_INGRESS, netlink.HANDLE_MIN_EGRESS}

// Cilium attaches a BPF program to the ingress of a pod's interface with
// priority 1 and handle 1. Without tcx, Cilium does this initially and on every
// regeneration (pkg/datapath/loader/tc.go, upsertTCProgram).
func Cilium(link netlink.Link, program int) error {
	qdisc := &netlink.GenericQdisc{
		LinkIndex: link.Attrs().Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT, QdiscType: "clsact",
	}
	if err := netlink.QdiscReplace(qdisc); err != nil {
		return fmt.Errorf("replacing the qdisc of %s: %w", link.Attrs().Name, err)
	}
	attrs := netlink.FilterAttrs{LinkIndex: link.Attrs().Index, Parent: netlink.HANDLE_MIN_INGRESS, Handle: 1, Protocol: unix.ETH_P_ALL, Priority: 1}
	return netlink.FilterReplace(&netlink.BpfFilter{FilterAttrs: attrs, Fd: program, Name: "cil_from_container-" + link.Attrs().Name, DirectAction: true})
}

// CiliumLetsGo removes all tc filters from an interface, regardless of owner,
// as Cilium does when it no longer has programs for it
// (pkg/datapath/loader/tc.go, removeTCFilters).
func CiliumLetsGo(link netlink.Link) error {
	var errs []error
	for _, parent := range directions {
		filters, err := netlink.FilterList(link, parent)
		errs = append(errs, err)
		for _, f := range filters {
			errs = append(errs, netlink.FilterDel(f))
		}
	}
	return errors.Join(errs...)
}
