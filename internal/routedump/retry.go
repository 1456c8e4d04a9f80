//go:build linux

package routedump

import (
	"errors"

	"github.com/vishvananda/netlink"
)

// dumpTries limits the attempts at an interrupted netlink dump.
const dumpTries = 10

// Retry runs any netlink dump, and retries if a concurrent change may have left it
// incomplete (NLM_F_DUMP_INTR, netlink(7)), as pod churn often does. It fails
// if every attempt is interrupted.
func Retry[T any](list func() ([]T, error)) (got []T, err error) {
	for range dumpTries {
		got, err = list()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			return got, err
		}
	}
	return nil, err
}
