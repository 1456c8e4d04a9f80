package host

import (
	"encoding/binary"
	"fmt"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Conntrack statistics attributes and request type
// (linux/netfilter/nfnetlink_conntrack.h).
const (
	statsInsertFailed = 9
	statsDrop         = 10
	getStats          = unix.NFNL_SUBSYS_CTNETLINK<<8 | 4
)

// ConntrackDrops counts the initial packets dropped since boot because no
// conntrack entry could be allocated.
type ConntrackDrops struct {
	// NoPort counts drops due to SNAT port exhaustion for one destination IP and port.
	NoPort uint64
	// Full counts drops at the net.netfilter.nf_conntrack_max limit.
	Full uint64
	// OverShare is for the caller to fill in, with the rejections of a [ConntrackGuard].
	OverShare uint64
}

// ConntrackDrops reads the counters of the firewall's network namespace.
func (f *Firewall) ConntrackDrops() (ConntrackDrops, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: int(f.netns.Handle)})
	if err != nil {
		return ConntrackDrops{}, fmt.Errorf("opening a netlink socket: %w", err)
	}
	defer conn.Close()
	processors, err := conn.Execute(netlink.Message{
		Header: netlink.Header{Type: getStats, Flags: netlink.Request | netlink.Dump},
		Data:   []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, 0},
	})
	if err != nil {
		return ConntrackDrops{}, fmt.Errorf("reading conntrack's counters: %w", err)
	}
	var failed, dropped uint64
	for _, m := range processors {
		if len(m.Data) < 4 {
			continue
		}
		attrs, err := netlink.NewAttributeDecoder(m.Data[4:])
		if err != nil {
			return ConntrackDrops{}, fmt.Errorf("reading conntrack's counters: %w", err)
		}
		attrs.ByteOrder = binary.BigEndian
		for attrs.Next() {
			switch attrs.Type() {
			case statsInsertFailed:
				failed += uint64(attrs.Uint32())
			case statsDrop:
				dropped += uint64(attrs.Uint32())
			}
		}
	}
	// The kernel also counts failed insertions as drops.
	return ConntrackDrops{NoPort: failed, Full: dropped - min(failed, dropped)}, nil
}
