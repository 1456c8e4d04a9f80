package tun

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"

	"causeway/tunnel/internal/nonblock"
)

// Device is a VXLAN-aware TUN device that implements tun.Device of
// golang.zx2c4.com/wireguard. It is safe for concurrent use.
type Device struct {
	name    string
	file    *os.File
	raw     syscall.RawConn
	link    *link
	offload offload
	mtu     atomic.Int64
	closed  atomic.Bool
	close   sync.Once
	counts  counts64

	read struct {
		sync.Mutex
		buffer   [headerSize + maxPacket]byte
		segments segments
		reader   nonblock.Reader
		callback func(fd uintptr) bool // d.readOnce, bound once because that allocates
		wait     bool
		length   int
		errno    unix.Errno
	}
	write struct {
		sync.Mutex
		coalescer coalescer
		headers   []byte
		pieces    [][]byte
		vectors   []unix.Iovec
		callback  func(fd uintptr) bool // d.writeOnce
		errno     unix.Errno
	}
}

var _ tun.Device = (*Device)(nil)

type counts64 struct{ malformed, oversized, refused atomic.Uint64 }

// Counts holds packet error counters since the device was created.
type Counts struct {
	Malformed uint64 // dropped: the offload header does not match the packet
	Oversized uint64 // dropped: larger than the MTU
	Refused   uint64 // coalesced but rejected by the kernel, so written individually
}

// Open creates a TUN device in the calling thread's network namespace, and
// leaves it down. name must be unused, mtu is in bytes, and vxlanPort
// identifies the VXLAN packets to coalesce. The device is deleted on Close or
// process exit.
func Open(name string, mtu int, vxlanPort uint16) (*Device, error) {
	fd, err := attach(name)
	if err != nil {
		return nil, err
	}
	d := &Device{name: name, offload: negotiate(fd)}
	d.write.coalescer = coalescer{port: vxlanPort, noTunnels: !d.offload.tunnel}
	d.read.callback = d.readOnce
	d.write.callback = d.writeOnce
	// fd is already non-blocking, so the runtime polls it and Close interrupts
	// Read.
	d.file = os.NewFile(uintptr(fd), clonePath)
	if d.raw, err = d.file.SyscallConn(); err != nil {
		return nil, errors.Join(fmt.Errorf("opening TUN device %s: %w", name, err), d.file.Close())
	}
	if d.link, err = watchLink(name, mtu, d.setMTU); err != nil {
		return nil, errors.Join(err, d.file.Close())
	}
	return d, nil
}

// File returns the device's file.
func (d *Device) File() *os.File { return d.file }

// Name returns the name passed to [Open].
func (d *Device) Name() (string, error) { return d.name, nil }

// MTU returns the current MTU in bytes.
func (d *Device) MTU() (int, error) { return int(d.mtu.Load()), nil }

func (d *Device) setMTU(mtu int) { d.mtu.Store(int64(mtu)) }

// Events returns the channel of up, down and MTU events, which Close closes.
func (d *Device) Events() <-chan tun.Event { return d.link.events }

// BatchSize returns the maximum number of packets per Read or Write.
func (d *Device) BatchSize() int { return conn.IdealBatchSize }

// Tunnels reports whether the kernel supports segmentation offload for VXLAN on
// this device. Without it, packets are transferred individually.
func (d *Device) Tunnels() bool { return d.offload.tunnel }

// Counts returns the error counters.
func (d *Device) Counts() Counts {
	return Counts{
		Malformed: d.counts.malformed.Load(), Oversized: d.counts.oversized.Load(), Refused: d.counts.refused.Load(),
	}
}

// Close deletes the device, unblocks Read and closes the Events channel.
func (d *Device) Close() (err error) {
	d.close.Do(func() {
		d.closed.Store(true)
		err = errors.Join(d.link.close(), d.file.Close())
	})
	return err
}

// Read reads between one and len(bufs) packets, each at offset in its buffer,
// and stores their lengths in sizes. It drops and counts invalid packets. It
// returns os.ErrClosed after Close, or if the device was deleted externally.
func (d *Device) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	d.read.Lock()
	defer d.read.Unlock()
	d.read.reader.Yield()
	s := &d.read.segments
	n := 0
	for n < len(bufs) {
		if !s.more() {
			// Fill the batch with queued packets: a larger batch costs the
			// other goroutines, the kernel and the peer less per packet.
			loaded, err := d.load(n == 0)
			if n == 0 && err != nil {
				return 0, err
			}
			if !loaded {
				break // The next call returns any error.
			}
			continue
		}
		size := s.length()
		if len(bufs[n]) < offset+size {
			d.counts.oversized.Add(1)
			s.reject(nil)
			break
		}
		s.take(bufs[n][offset:])
		sizes[n] = size
		n++
	}
	d.read.reader.Delivered(n)
	return n, nil
}

// load reads one packet, if one is queued or wait is set. An invalid packet
// leaves no segments.
func (d *Device) load(wait bool) (loaded bool, _ error) {
	d.read.wait = wait
	err := d.raw.Read(d.read.callback)
	if err == nil && d.read.errno == unix.EAGAIN {
		return false, nil
	}
	if err == nil && d.read.errno != 0 {
		err = fmt.Errorf("reading from TUN device %s: %w", d.name, d.read.errno)
	}
	if err != nil {
		if d.detached() {
			return false, os.ErrClosed
		}
		return false, d.failure(err)
	}
	n := d.read.length
	if n < headerSize {
		d.counts.malformed.Add(1)
		return true, nil
	}
	err = d.read.segments.load(decodeHeader(d.read.buffer[:]), d.read.buffer[headerSize:n], int(d.mtu.Load()))
	if errors.Is(err, errTooLarge) {
		d.counts.oversized.Add(1)
	} else if err != nil {
		d.counts.malformed.Add(1)
	}
	return true, nil
}

func (d *Device) readOnce(fd uintptr) bool {
	r := &d.read
	r.length, r.errno = r.reader.Call(unix.SYS_READ, fd, unsafe.Pointer(&r.buffer), len(r.buffer))
	return r.errno != unix.EAGAIN || !r.wait
}

// Write writes the packet at offset in each buffer, coalescing packets of the
// same flow. It returns the number written and the errors for the rest.
func (d *Device) Write(bufs [][]byte, offset int) (int, error) {
	d.write.Lock()
	defer d.write.Unlock()
	defer d.write.coalescer.reset()
	for _, b := range bufs {
		d.write.coalescer.add(b[offset:])
	}
	written := 0
	errs := error(nil)
	for i := range d.write.coalescer.groups {
		n, err := d.writeGroup(&d.write.coalescer.groups[i])
		written += n
		if errors.Is(err, os.ErrClosed) {
			return written, err
		}
		errs = errors.Join(errs, err)
	}
	return written, errs
}

// writeGroup writes a group as one packet, or packet by packet if the kernel
// rejects that.
func (d *Device) writeGroup(g *group) (int, error) {
	if len(g.packets) == 1 {
		return d.writeAlone(g.packets[0])
	}
	d.write.headers = g.build(d.write.headers[:0])
	d.offload.adapt(d.write.headers)
	pieces := append(d.write.pieces[:0], d.write.headers)
	for _, p := range g.packets {
		pieces = append(pieces, p[g.first.headers:])
	}
	d.write.pieces = pieces
	err := d.writev(pieces)
	clear(pieces)
	if !errors.Is(err, unix.EINVAL) {
		if err != nil {
			return 0, err
		}
		return len(g.packets), nil
	}
	d.counts.refused.Add(1)
	written := 0
	errs := error(nil)
	for _, p := range g.packets {
		n, err := d.writeAlone(p)
		written += n
		errs = errors.Join(errs, err)
	}
	return written, errs
}

// writeAlone writes one packet without offloads.
func (d *Device) writeAlone(packet []byte) (int, error) {
	d.write.headers = append(d.write.headers[:0], make([]byte, headerSize)...)
	d.write.pieces = append(d.write.pieces[:0], d.write.headers, packet)
	if err := d.writev(d.write.pieces); err != nil {
		return 0, err
	}
	return 1, nil
}

func (d *Device) writev(pieces [][]byte) error {
	w := &d.write
	w.vectors = w.vectors[:0]
	for _, p := range pieces {
		v := unix.Iovec{Base: unsafe.SliceData(p)}
		v.SetLen(len(p))
		w.vectors = append(w.vectors, v)
	}
	err := d.raw.Write(w.callback)
	clear(w.vectors)
	if err == nil && w.errno != 0 {
		err = w.errno
	}
	if err == nil {
		return nil
	}
	return d.failure(fmt.Errorf("writing to TUN device %s: %w", d.name, err))
}

func (d *Device) writeOnce(fd uintptr) bool {
	w := &d.write
	_, w.errno = nonblock.Call(unix.SYS_WRITEV, fd, unsafe.Pointer(&w.vectors[0]), len(w.vectors))
	return w.errno != unix.EAGAIN
}

// failure returns os.ErrClosed if the device is gone, and otherwise err.
func (d *Device) failure(err error) error {
	if d.closed.Load() || errors.Is(err, unix.EBADFD) || errors.Is(err, os.ErrClosed) {
		return os.ErrClosed
	}
	return err
}

// detached reports whether the interface has been deleted. During deletion, a read
// fails with EFAULT, or with "not pollable" if Go's poller noticed first. The ioctl
// takes the lock that the deletion holds, so it waits until that has finished.
func (d *Device) detached() (gone bool) {
	err := d.raw.Control(func(fd uintptr) {
		gone = errors.Is(unix.IoctlIfreq(int(fd), unix.TUNGETIFF, new(unix.Ifreq)), unix.EBADFD)
	})
	return gone || err != nil
}
