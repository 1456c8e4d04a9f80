package wireguard

import (
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"causeway/identity"
)

// Received returns the total bytes received by a slot's device, which shows
// whether it is still in use. The kernel's total includes keepalives and
// handshakes, so the result changes only after a packet with a payload.
func (w *WireGuard) Received(slot uint8) (uint64, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if slot >= identity.TunnelSlots || w.slots[slot] == nil {
		return 0, fmt.Errorf("there is no WireGuard key in slot %d", slot)
	}
	s := w.slots[slot]
	link, err := w.links.LinkByName(s.link.name)
	if err != nil {
		return 0, fmt.Errorf("finding device %s: %w", s.link.name, err)
	}
	device := link.Attrs()
	if device.Statistics == nil {
		return 0, fmt.Errorf("the kernel has no statistics for device %s", device.Name)
	}
	if s.tap.index != device.Index {
		if err := w.netns.Run(func() error { return s.tap.open(device.Index) }); err != nil {
			return 0, fmt.Errorf("counting the packets of device %s: %w", device.Name, err)
		}
	} else if s.tap.idle() {
		return s.tap.received, nil
	}
	s.tap.received = device.Statistics.RxBytes
	return s.tap.received, nil
}

// tap detects decrypted packets with a packet socket that is never read. The kernel
// also counts those that do not fit its buffer.
type tap struct {
	fd       int
	index    int // of the device, or 0 while closed
	received uint64
}

func (t *tap) open(index int) (err error) {
	t.close()
	if t.fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0); err != nil {
		return err
	}
	t.index = index
	all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
	if err = errors.Join(
		unix.SetsockoptInt(t.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 0),
		unix.SetsockoptInt(t.fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
		unix.Bind(t.fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: index}),
	); err != nil {
		t.close()
	}
	return err
}

// idle reports whether nothing has arrived since the last call.
func (t *tap) idle() bool {
	stats, err := unix.GetsockoptTpacketStats(t.fd, unix.SOL_PACKET, unix.PACKET_STATISTICS)
	return err == nil && stats.Packets == 0
}

func (t *tap) close() {
	if t.index != 0 {
		unix.Close(t.fd)
		t.index = 0
	}
}
