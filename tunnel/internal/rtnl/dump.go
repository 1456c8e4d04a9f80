// Package rtnl has what the tunnel's packages add to the netlink library: consistent
// dumps, events, and the replacement of rules.
package rtnl

import (
	"errors"

	"github.com/vishvananda/netlink"
)

// dumpTries is the maximum number of attempts at a netlink dump.
const dumpTries = 5

// Dump runs a netlink dump, and retries if a concurrent change may have left it
// incomplete (NLM_F_DUMP_INTR, netlink(7)). It fails after dumpTries attempts.
func Dump[T any](list func() ([]T, error)) (got []T, err error) {
	for range dumpTries {
		got, err = list()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			return got, err
		}
	}
	return nil, err
}
