package datapath

import (
	"cmp"
	"fmt"
	"runtime"

	"github.com/vishvananda/netns"
)

// inNamespace runs do on a thread that is in the network namespace meanwhile.
func inNamespace(ns netns.NsHandle, do func() error) error {
	return awayAndBack(func() error {
		if err := netns.Set(ns); err != nil {
			return fmt.Errorf("entering the network namespace: %w", err)
		}
		return do()
	})
}

// awayAndBack runs do on a thread that it may take to another network namespace.
// The thread is brought back: the process's first one does not end with its
// goroutine, and would keep that namespace alive, and be what /proc/PID/ns/net
// shows.
func awayAndBack(do func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		own, err := netns.Get()
		if err != nil {
			runtime.UnlockOSThread()
			done <- fmt.Errorf("opening the node's network namespace: %w", err)
			return
		}
		defer own.Close()
		err = do()
		if back := netns.Set(own); back != nil {
			done <- cmp.Or(err, fmt.Errorf("returning from the network namespace: %w", back))
			return // still locked, so nothing else gets to run on the thread
		}
		runtime.UnlockOSThread()
		done <- err
	}()
	return <-done
}
