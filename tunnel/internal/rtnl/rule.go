package rtnl

import (
	"errors"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// EnsureRule leaves want as the only one of its copies, which differ in their protocol and are
// in the kernel's order. One of them applies at all times.
func EnsureRule(h *netlink.Handle, want *netlink.Rule, copies []netlink.Rule) error {
	// The kernel appends a new rule, and a deletion without a protocol takes the first.
	first := *want
	first.Protocol = 0
	removeFirst := func() error {
		if err := h.RuleDel(&first); !errors.Is(err, unix.ENOENT) {
			return err
		}
		return nil
	}

	for ; len(copies) > 1; copies = copies[1:] {
		if err := removeFirst(); err != nil {
			return err
		}
	}
	if len(copies) == 1 && copies[0].Protocol == want.Protocol {
		return nil
	}

	if err := h.RuleAdd(want); err != nil && !errors.Is(err, unix.EEXIST) {
		return err
	}
	if len(copies) == 0 {
		return nil
	}
	return removeFirst()
}
