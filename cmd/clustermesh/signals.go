//go:build unix

package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

// signalContext returns a context that is canceled by a signal, by closing the
// terminal, or by a broken output pipe ("demo | head"). Commands then clean up
// before they return, so a second signal has no effect.
func signalContext() context.Context {
	var signals []os.Signal
	for _, s := range []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		if !signal.Ignored(s) { // as under nohup
			signals = append(signals, s)
		}
	}
	ctx, _ := signal.NotifyContext(context.Background(), signals...)
	ctx, cancel := context.WithCancel(ctx)
	broken := make(chan os.Signal, 1)
	signal.Notify(broken, syscall.SIGPIPE)
	go func() { // runs until exit
		for range broken {
			if hasNoReader(os.Stdout) || hasNoReader(os.Stderr) {
				cancel()
			}
		}
	}()
	return ctx
}

// hasNoReader reports whether f is a pipe without a reader. SIGPIPE does not
// identify its file, and must be ignored for network connections.
func hasNoReader(f *os.File) bool {
	// Linux reports POLLERR. macOS reports POLLHUP, and only if an event is requested.
	fds := []unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLOUT}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n == 1 && fds[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0
}
