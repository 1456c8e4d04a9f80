package relay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"causeway/internal/unroot"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/privileged"
)

// RunUnprivileged is [Run] as the user [transit.UID], without capabilities. It executes the
// program again with the same arguments, which must lead to the same call. It opens no port
// unless it has dropped all privileges. The second execution is needed because a build with
// cgo cannot change the capabilities of all threads.
func RunUnprivileged(ctx context.Context, dir string, log *slog.Logger) error {
	// The directories above dir may be closed to that user.
	const here = "."
	if unroot.Restarted() {
		files, err := unroot.Resume()
		if err != nil {
			return err
		}
		return run(ctx, here, files, log)
	}
	if err := os.Chdir(dir); err != nil {
		return err
	}
	open := func() ([]*os.File, error) { return claim(here) }
	return unroot.Exec(unroot.Sandbox{ID: transit.UID, Hidden: unroot.SecretDirs, Open: open})
}

// Run is a node's transit process, with the caller's privileges. It follows the
// configuration in dir until that is removed or ctx is done, and reports its
// status on the directory's socket.
func Run(ctx context.Context, dir string, log *slog.Logger) error {
	files, err := claim(dir)
	if err != nil {
		return err
	}
	return run(ctx, dir, files, log)
}

// The indexes of the files that claim returns.
const (
	lockFile = iota
	privilegedFile
	statusFile
	claimedFiles
)

// claim locks dir and binds the Unix sockets in it. They do not listen yet, so
// the agent does not find a process that has yet to drop its privileges.
func claim(dir string) (files []*os.File, err error) {
	files = make([]*os.File, claimedFiles)
	if files[lockFile], err = lock(dir); err == nil {
		files[privilegedFile], err = bindUnix(privileged.Socket(dir), unix.SOCK_SEQPACKET)
	}
	if err == nil {
		files[statusFile], err = bindUnix(transit.Socket(dir), unix.SOCK_STREAM)
	}
	if err != nil {
		closeAll(files)
		return nil, err
	}
	return files, nil
}

func closeAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close() // It accepts nil.
	}
}

func lock(dir string) (*os.File, error) {
	file, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		file.Close()
		return nil, fmt.Errorf("lock the transit directory: %w; another transit process is running", err)
	}
	return file, nil
}

func bindUnix(path string, kind int) (*os.File, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	fd, err := unix.Socket(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	socket := os.NewFile(uintptr(fd), path)
	if err = unix.Bind(fd, &unix.SockaddrUnix{Name: path}); err == nil {
		err = unix.Chmod(path, 0o600)
	}
	if err != nil {
		socket.Close()
		return nil, &fs.PathError{Op: "bind", Path: path, Err: err}
	}
	return socket, nil
}

// listenUnix turns a socket of claim into a listener.
func listenUnix(socket *os.File) (net.Listener, error) {
	defer socket.Close()
	if err := listenOn(socket); err != nil {
		return nil, err
	}
	return net.FileListener(socket)
}
