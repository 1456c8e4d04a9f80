package wireguard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/marks"
)

// slotLink creates and removes a slot's network device, which is either a
// kernel device or the TUN device of a userspace process.
type slotLink struct {
	log      *slog.Logger
	links    *netlink.Handle
	name     string
	mtu      int
	wantKind string // as configured, so it may be KindAuto

	kind    string // KindKernel or KindUserspace
	index   int    // interface index, or 0 until the slot adopts the device
	process process
}

// ensure returns the slot's device, creating it if necessary.
func (l *slotLink) ensure(ctx context.Context, now time.Time) (netlink.Link, error) {
	link, err := l.find()
	if err != nil {
		return nil, err
	}
	kind := kindOf(link)
	if link != nil && l.wantKind != KindAuto && kind != l.wantKind {
		if err := l.remove(link); err != nil {
			return nil, err
		}
		link = nil
		kind = ""
	}
	if kind == KindKernel {
		l.kind = KindKernel
		return link, nil
	}
	if link == nil && l.wantKind != KindUserspace {
		link, err := l.addKernelDevice()
		if link != nil || err != nil {
			l.kind = KindKernel
			return link, err
		}
	}
	l.kind = KindUserspace
	return l.ensureProcess(ctx, link, now)
}

// find returns the slot's device, or nil. It fails if a foreign device
// has the name.
func (l *slotLink) find() (netlink.Link, error) {
	link, err := l.links.LinkByName(l.name)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("finding device %s: %w", l.name, err)
	}
	if link.Attrs().Alias != marks.WireGuardAlias {
		return nil, permanentError{
			fmt.Errorf("device %s (%s) exists and is not Causeway's: rename or remove it, or configure another name",
				l.name, link.Type()),
		}
	}
	return link, nil
}

func kindOf(link netlink.Link) string {
	switch {
	case link == nil:
		return ""
	case link.Type() == "wireguard":
		return KindKernel
	}
	return KindUserspace
}

// addKernelDevice creates a kernel device. It returns nil if the kernel lacks
// WireGuard and the userspace fallback is allowed.
func (l *slotLink) addKernelDevice() (netlink.Link, error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = l.name
	attrs.MTU = l.mtu
	err := l.links.LinkAdd(&netlink.Wireguard{LinkAttrs: attrs})
	if errors.Is(err, unix.EOPNOTSUPP) && l.wantKind == KindAuto {
		return nil, nil
	}
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil, permanentError{errors.New(
			"the kernel has no WireGuard: load the module wireguard, or set encryption.kind to auto or userspace")}
	}
	if errors.Is(err, unix.EPERM) {
		return nil, permanentError{
			fmt.Errorf("adding WireGuard device %s requires CAP_NET_ADMIN: run as root: %w", l.name, err),
		}
	}
	if err != nil {
		return nil, fmt.Errorf("adding WireGuard device %s: %w", l.name, err)
	}
	link, err := l.links.LinkByName(l.name)
	if err != nil {
		return nil, fmt.Errorf("finding WireGuard device %s: %w", l.name, err)
	}
	if err := l.links.LinkSetAlias(link, marks.WireGuardAlias); err != nil {
		return nil, errors.Join(fmt.Errorf("setting the alias of %s: %w", l.name, err), l.links.LinkDel(link))
	}
	return link, nil
}

// ensureProcess returns the device of the slot's userspace process, and starts
// a new process if necessary.
func (l *slotLink) ensureProcess(ctx context.Context, link netlink.Link, now time.Time) (netlink.Link, error) {
	pid, err := l.process.find()
	if err != nil {
		return nil, err
	}
	stuck := pid != 0 && l.process.timeouts >= maxTimeouts
	if stuck {
		l.log.Warn("killing the unresponsive WireGuard process", "device", l.name, "pid", pid)
	}
	if pid != 0 && link != nil && !stuck {
		l.process.recordHealthy(now)
		return link, nil
	}
	l.process.recordFailure(now, stuck)
	if err := l.process.stop(); err != nil { // Without a device, it is about to exit anyway.
		return nil, err
	}
	if link != nil {
		if err := l.links.LinkDel(link); err != nil && !errors.Is(err, unix.ENODEV) {
			return nil, fmt.Errorf("removing device %s, which has no process: %w", l.name, err)
		}
	}
	return l.process.start(ctx, now, l.find)
}

// remove removes the device, with its process if it has one.
func (l *slotLink) remove(link netlink.Link) error {
	if kindOf(link) != KindKernel {
		if err := l.process.stop(); err != nil {
			return err
		}
	}
	if link == nil {
		return nil
	}
	err := l.links.LinkDel(link)
	if err != nil && !errors.Is(err, unix.ENODEV) && !errors.As(err, &netlink.LinkNotFoundError{}) {
		return fmt.Errorf("removing device %s: %w", l.name, err)
	}
	return nil
}
