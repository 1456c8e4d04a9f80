//go:build linux

package routedump

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// The kernel sends a dump in datagrams of up to 32 KiB.
var buffers = sync.Pool{New: func() any { return new([64 << 10]byte) }}

var errTruncated = errors.New("truncated netlink message")

// dump passes each RTM_NEWROUTE payload to visit, which must not retain it. The
// netlink package would allocate about 200 bytes per route, which in a large mesh
// is most of an idle agent's garbage.
func dump(family uint8, visit func([]byte)) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("opening a netlink socket: %w", err)
	}
	defer unix.Close(fd)
	// A connected socket accepts messages only from the kernel.
	if err := unix.Connect(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return err
	}
	request := nl.NewNetlinkRequest(unix.RTM_GETROUTE, unix.NLM_F_DUMP)
	request.AddData(&nl.RtMsg{Family: family})
	if _, err := unix.Write(fd, request.Serialize()); err != nil {
		return err
	}
	buffer := buffers.Get().(*[64 << 10]byte)
	defer buffers.Put(buffer)
	for {
		n, err := unix.Read(fd, buffer[:])
		if errors.Is(err, unix.EINTR) {
			continue
		} else if err != nil {
			return err
		}
		if done, err := parse(buffer[:n], visit); done || err != nil {
			return err
		}
	}
}

// parse reads the messages of one datagram; see netlink(7).
func parse(data []byte, visit func([]byte)) (done bool, err error) {
	for len(data) >= unix.SizeofNlMsghdr {
		size := number(data)
		kind := binary.NativeEndian.Uint16(data[4:])
		flags := binary.NativeEndian.Uint16(data[6:])
		if size < unix.SizeofNlMsghdr || size > len(data) {
			return false, errTruncated
		}
		switch payload := data[unix.SizeofNlMsghdr:size]; {
		case flags&unix.NLM_F_DUMP_INTR != 0:
			return false, nl.ErrDumpInterrupted
		case kind == unix.NLMSG_DONE || kind == unix.NLMSG_ERROR:
			if code := int32(number(payload)); code < 0 {
				return false, unix.Errno(-code)
			}
			return true, nil
		case kind == unix.RTM_NEWROUTE:
			visit(payload)
		}
		data = data[min((size+unix.NLMSG_ALIGNTO-1)&^(unix.NLMSG_ALIGNTO-1), len(data)):]
	}
	return false, nil
}
