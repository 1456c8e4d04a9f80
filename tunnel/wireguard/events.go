package wireguard

import (
	"encoding/binary"
	"syscall"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
)

// parseSlotEvent parses an rtnetlink(7) message. ok is false if it is irrelevant.
func parseSlotEvent(m syscall.NetlinkMessage) (l rtnl.Event, ok bool) {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_DELADDR: // Both headers have the index at offset 4.
		if len(m.Data) < 8 {
			return rtnl.Event{}, false
		}
		return rtnl.Event{Link: int(binary.NativeEndian.Uint32(m.Data[4:])), Slot: -1}, true
	case unix.RTM_DELRULE:
		return rtnl.Event{Slot: -1}, true
	case unix.RTM_DELROUTE:
		slot := int(tableOf(m.Data)) - marks.SlotTable
		return rtnl.Event{Slot: slot}, slot >= 0 && slot < identity.TunnelSlots
	}
	return rtnl.Event{}, false
}

// tableOf returns the table ID in a route message.
func tableOf(data []byte) uint32 {
	if len(data) < unix.SizeofRtMsg {
		return 0
	}
	attrs, err := nl.ParseRouteAttr(data[unix.SizeofRtMsg:])
	if err != nil {
		return 0
	}
	for _, a := range attrs {
		if a.Attr.Type == unix.RTA_TABLE && len(a.Value) >= 4 {
			return binary.NativeEndian.Uint32(a.Value)
		}
	}
	return uint32(data[4])
}
