package datapath

import (
	"cmp"
	"fmt"
	"runtime"

	"github.com/vishvananda/netns"
)

// inNamespace runs do on a thread in the network namespace.
func inNamespace(ns netns.NsHandle, do func() error) error {
	return withNamespaceRestored(func() error {
		if err := netns.Set(ns); err != nil {
			return fmt.Errorf("entering the network namespace: %w", err)
		}
		return do()
	})
}

// withNamespaceRestored runs do on a locked thread, and then restores that
// thread's network namespace. Exiting the goroutine would not suffice: the main
// thread survives it, and would keep the other namespace alive and show it as
// /proc/PID/ns/net.
func withNamespaceRestored(do func() error) error {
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
			return // Stay locked, so that no other goroutine runs on this thread.
		}
		runtime.UnlockOSThread()
		done <- err
	}()
	return <-done
}
