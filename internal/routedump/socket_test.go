//go:build linux

package routedump

import (
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// An incomplete dump must be an error, or its missing routes would count as removed.
func TestParseReportsIncompleteDumps(t *testing.T) {
	message := func(kind, flags uint16, code int32) []byte {
		header, _ := binary.Append(nil, binary.NativeEndian, unix.NlMsghdr{Len: 20, Type: kind, Flags: flags})
		return binary.NativeEndian.AppendUint32(header, uint32(code))
	}
	route := message(unix.RTM_NEWROUTE, 0, 0)
	for want, last := range map[error][]byte{
		nil:                   message(unix.NLMSG_DONE, 0, 0),
		nl.ErrDumpInterrupted: message(unix.NLMSG_DONE, unix.NLM_F_DUMP_INTR, 0),
		unix.ENOMEM:           message(unix.NLMSG_DONE, 0, -int32(unix.ENOMEM)),
		unix.EOPNOTSUPP:       message(unix.NLMSG_ERROR, 0, -int32(unix.EOPNOTSUPP)),
		errTruncated:          route[:18],
	} {
		routes := 0
		done, err := parse(slices.Concat(route, route, last), func([]byte) { routes++ })
		if !errors.Is(err, want) || done != (want == nil) || routes != 2 {
			t.Errorf("%d routes, done %v, error %v; want 2 and error %v", routes, done, err, want)
		}
	}
}
