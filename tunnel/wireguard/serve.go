package wireguard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	wgtun "golang.zx2c4.com/wireguard/tun"

	"causeway/tunnel/internal/backlog"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/threads"
	"causeway/tunnel/internal/udpbind"
	"causeway/tunnel/tun"
)

// Serve creates a TUN device in the current network namespace, and
// runs userspace WireGuard on it until ctx is canceled or the device is
// deleted. vxlanPort is the UDP port of the tunneled packets. It is configured
// through /var/run/wireguard/NAME.sock, which it removes on exit. It writes one
// line per message to log. It adjusts GOMAXPROCS to its load, so give it a
// process of its own.
func Serve(ctx context.Context, name string, mtu int, vxlanPort uint16, log io.Writer) error {
	return ServeWith(ctx, name, mtu, vxlanPort, log, func(direct conn.Bind) conn.Bind { return direct })
}

// ServeWith is like ServeWireGuard, and lets extend wrap the device's
// UDP sockets.
func ServeWith(
	ctx context.Context, name string, mtu int, vxlanPort uint16, log io.Writer, extend func(conn.Bind) conn.Bind,
) error {
	link, err := openTUN(name, mtu, vxlanPort)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ENXIO) {
		return fmt.Errorf("the kernel has no TUN support: load the module tun, and check that /dev/net/tun exists: %w",
			err)
	}
	if err != nil {
		return fmt.Errorf("create TUN device %s: %w", name, err)
	}
	socket, err := openSocket(name)
	if err != nil {
		return errors.Join(err, link.Close())
	}
	link, bind := backlog.Limit(withoutState(link), extend(udpbind.New()))
	wg := device.NewDevice(link, bind, deviceLogger(log))
	defer wg.Close()
	defer threads.Adapt()()
	// Keep WireGuard up regardless of the link state, so that setting a port
	// that is in use fails immediately.
	if err := wg.Up(); err != nil {
		return errors.Join(fmt.Errorf("starting WireGuard for %s: %w", name, err), socket.Close())
	}
	ended := make(chan error, 1)
	go func() { ended <- accept(socket, wg) }()
	// The alias marks the device as ready and as Causeway's.
	if err := mark(name); err != nil {
		return errors.Join(err, socket.Close(), <-ended)
	}
	select {
	case <-ctx.Done():
	case <-wg.Wait():
		err = fmt.Errorf("the device %s is gone", name)
	case err = <-ended:
		ended <- nil
	}
	err = errors.Join(err, socket.Close())
	<-ended
	return err
}

func openTUN(name string, mtu int, vxlanPort uint16) (wgtun.Device, error) {
	return tun.Open(name, mtu, vxlanPort)
}

// accept serves the socket until it is closed.
func accept(socket net.Listener, wg *device.Device) error {
	for {
		c, err := socket.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("serving WireGuard's socket: %w", err)
		}
		go wg.IpcHandle(c)
	}
}

// openSocket listens on the device's control socket. Only root may connect,
// because the socket exposes the private key.
func openSocket(name string) (*net.UnixListener, error) {
	file, err := ipc.UAPIOpen(name)
	if err != nil {
		return nil, fmt.Errorf("listening at %s: %w", socketPath(name), err)
	}
	defer file.Close()
	listener, err := net.FileListener(file)
	if err != nil {
		return nil, fmt.Errorf("listening at %s: %w", socketPath(name), err)
	}
	socket, ok := listener.(*net.UnixListener)
	if !ok {
		return nil, errors.Join(fmt.Errorf("listen on %s: not a Unix socket", socketPath(name)), listener.Close())
	}
	socket.SetUnlinkOnClose(true)
	return socket, nil
}

func mark(name string) error {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetAlias(link, marks.WireGuardAlias)
	}
	if err != nil {
		return fmt.Errorf("setting the alias of %s: %w", name, err)
	}
	return nil
}

// stateless is a TUN device that suppresses link up and down events.
type stateless struct {
	wgtun.Device
	events chan wgtun.Event
}

func withoutState(inner wgtun.Device) wgtun.Device {
	s := &stateless{inner, make(chan wgtun.Event)}
	go func() {
		defer close(s.events)
		for e := range inner.Events() {
			if e&wgtun.EventMTUUpdate != 0 {
				s.events <- wgtun.EventMTUUpdate
			}
		}
	}()
	return s
}

func (s *stateless) Events() <-chan wgtun.Event { return s.events }
