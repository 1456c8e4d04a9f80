package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"

	"causeway/internal/unroot"
	"causeway/lb/globaldns"
)

// RunUnprivileged opens the sockets, and then serves as the user [globaldns.UID],
// without capabilities. It executes the program again with the same arguments,
// which must lead to the same call. Only root may have access to dir.
func RunUnprivileged(ctx context.Context, dir, listen string, log *slog.Logger) error {
	if !unroot.Restarted() {
		open := func() ([]*os.File, error) { return openFiles(dir, listen) }
		return unroot.Exec(unroot.Sandbox{ID: globaldns.UID, Hidden: unroot.SecretDirs, Open: open})
	}
	files, err := unroot.Resume()
	if err != nil {
		return err
	}
	sockets, err := socketsOf(files)
	if err != nil {
		return err
	}
	log.Info("serving DNS", "address", listen)
	return Serve(ctx, sockets, log)
}

// Listen opens the sockets. The ports come first, so that a second server fails
// before it replaces the first one's Unix socket.
func Listen(dir, listen string) (s Sockets, err error) {
	udp, err := net.ListenPacket("udp", listen)
	if err != nil {
		return Sockets{}, err
	}
	s.UDP = udp.(*net.UDPConn)
	if s.TCP, err = net.Listen("tcp", listen); err != nil {
		return Sockets{}, errors.Join(err, udp.Close())
	}
	path := globaldns.Socket(dir)
	err = os.Remove(path)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		s.Control, err = net.Listen("unix", path)
	}
	if err != nil {
		return Sockets{}, errors.Join(err, udp.Close(), s.TCP.Close())
	}
	s.Control.(*net.UnixListener).SetUnlinkOnClose(false)
	return s, nil
}

// openFiles returns the sockets in the order that socketsOf expects.
func openFiles(dir, listen string) (files []*os.File, err error) {
	s, err := Listen(dir, listen)
	if err != nil {
		return nil, err
	}
	defer s.close()
	for _, socket := range []any{s.UDP, s.TCP, s.Control} {
		file, err := socket.(interface{ File() (*os.File, error) }).File()
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	return files, nil
}

func socketsOf(files []*os.File) (s Sockets, err error) {
	if len(files) != 3 {
		return s, fmt.Errorf("the process inherited %d sockets instead of 3", len(files))
	}
	udp, udpErr := net.FilePacketConn(files[0])
	tcp, tcpErr := net.FileListener(files[1])
	control, controlErr := net.FileListener(files[2])
	err = errors.Join(udpErr, tcpErr, controlErr, files[0].Close(), files[1].Close(), files[2].Close())
	if err != nil {
		return s, fmt.Errorf("use the inherited sockets: %w", err)
	}
	return Sockets{UDP: udp.(*net.UDPConn), TCP: tcp, Control: control}, nil
}
