package relay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"causeway/tunnel/transit/internal/privileged"
	"causeway/tunnel/transit/internal/wire"
)

// control is the type of net.ListenConfig.Control.
type control = func(network, address string, raw syscall.RawConn) error

// listenTCP opens a listener. The agent binds it if the port is privileged.
func listenTCP(agent *privileged.Agent, address string) (net.Listener, error) {
	return listenThrough(agent, wire.Tune, func(c control) (net.Listener, error) {
		config := net.ListenConfig{Control: c}
		config.SetMultipathTCP(false) // It lacks the options of wire.Tune.
		return config.Listen(context.Background(), "tcp", address)
	}, func(bound *os.File) (net.Listener, error) {
		if err := listenOn(bound); err != nil {
			return nil, err
		}
		return net.FileListener(bound)
	})
}

// listenOn calls listen(2) with the largest backlog that the kernel allows.
func listenOn(socket *os.File) error {
	return os.NewSyscallError("listen", unix.Listen(int(socket.Fd()), 1<<16-1))
}

// listenThrough calls listen with tune. If the process may not bind the port, it
// has the agent bind that same socket, and passes it to adopt. agent may be nil.
func listenThrough[T any](
	agent *privileged.Agent, tune control, listen func(control) (T, error), adopt func(*os.File) (T, error),
) (none T, _ error) {
	var unbound *os.File // a duplicate, because net closes its own if bind fails
	opened, err := listen(func(network, address string, raw syscall.RawConn) (err error) {
		if unbound, err = duplicate(raw, address); err != nil {
			return err
		}
		return tune(network, address, raw)
	})
	if unbound != nil {
		defer unbound.Close()
	}
	denied, ok := errors.AsType[*net.OpError](err)
	if !ok || agent == nil || unbound == nil || !errors.Is(err, unix.EACCES) {
		return opened, err
	}
	raw, err := unbound.SyscallConn()
	if err != nil {
		return none, err
	}
	port := denied.Addr.(interface{ AddrPort() netip.AddrPort }).AddrPort().Port()
	if err := agent.Bind(raw, port); err != nil {
		return none, fmt.Errorf("listen %s %s: %w", denied.Net, denied.Addr, err)
	}
	return adopt(unbound)
}

func duplicate(raw syscall.RawConn, name string) (*os.File, error) {
	var fd int
	var err error
	failed := raw.Control(func(original uintptr) { fd, err = unix.FcntlInt(original, unix.F_DUPFD_CLOEXEC, 0) })
	if err := errors.Join(failed, os.NewSyscallError("dup", err)); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}
