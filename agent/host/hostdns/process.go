package hostdns

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"causeway/internal/unroot"
	"causeway/internal/wait"
	"causeway/k8s/clustersetdns"
)

// uid is the server's user and group ID. It is not that of global DNS, which faces
// the internet.
const uid = 64_735

// settings are the server's argument. A change replaces the process.
type settings struct {
	Build, Domain string
	Addresses     []netip.Addr
	// Clients may query, besides loopback. Linux also accepts a neighbor's packets
	// to the interface's addresses.
	Clients []netip.Prefix
}

// Serve is the server's process. It opens the sockets, and then executes the
// program again without privileges, which must lead to the same call.
func Serve(ctx context.Context, dir, encodedSettings string) error {
	var set settings
	if err := json.Unmarshal([]byte(encodedSettings), &set); err != nil {
		return fmt.Errorf("invalid settings: %w", err)
	}
	if !unroot.Restarted() {
		open := func() ([]*os.File, error) { return listen(ctx, dir, set.Addresses) }
		return unroot.Exec(unroot.Sandbox{ID: uid, Hidden: unroot.SecretDirs, Open: open})
	}
	files, err := unroot.Resume()
	if err != nil {
		return err
	}
	if want := 2*len(set.Addresses) + 1; len(files) != want {
		return fmt.Errorf("the process inherited %d sockets instead of %d", len(files), want)
	}
	s := newServer(set, func() []netip.AddrPort { return upstreams(resolvConf) })
	tasks, ctx := errgroup.WithContext(ctx)
	for ; len(files) > 1; files = files[2:] {
		udp, udpErr := net.FilePacketConn(files[0])
		tcp, tcpErr := net.FileListener(files[1])
		if err := errors.Join(udpErr, tcpErr); err != nil {
			return err
		}
		tasks.Go(func() error { return clustersetdns.ServeHandler(ctx, s, udp, tcp) })
	}
	control, err := net.FileListener(files[0])
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = control.Close() })
	for {
		if conn, err := control.Accept(); err == nil {
			tasks.Go(func() error { sendHeartbeats(ctx, conn); return nil })
			tasks.Go(func() error { s.zone.follow(conn); _ = conn.Close(); return nil })
		} else if !wait.Sleep(ctx, updateInterval) {
			return tasks.Wait()
		}
	}
}

func sendHeartbeats(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	for {
		if _, err := conn.Write([]byte{0}); err != nil || !wait.Sleep(ctx, heartbeat) {
			return
		}
	}
}

// listen returns a UDP and a TCP socket per address, and then the Unix socket, so
// that a second server fails before it replaces that. The exec or exit that follows
// closes the originals.
func listen(ctx context.Context, dir string, addresses []netip.Addr) (files []*os.File, _ error) {
	keep := func(socket any, err error) error {
		if err != nil {
			return err
		}
		file, err := socket.(interface{ File() (*os.File, error) }).File()
		files = append(files, file)
		return err
	}
	// The interface may be created later, or again.
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		closed := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
		return errors.Join(closed, err)
	}}
	config.SetMultipathTCP(false)
	for _, a := range addresses {
		at := netip.AddrPortFrom(a, 53).String()
		err := keep(config.ListenPacket(ctx, "udp", at))
		if err == nil {
			err = keep(config.Listen(ctx, "tcp", at))
		}
		if errors.Is(err, unix.EADDRINUSE) {
			return nil, fmt.Errorf("%w: make the other DNS server listen on specific addresses", err)
		} else if err != nil {
			return nil, err
		}
	}
	_ = os.Remove(socketIn(dir)) // Listen reports one that remains.
	err := keep(net.Listen("unix", socketIn(dir)))
	return files, err
}
