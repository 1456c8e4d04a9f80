// Package namespace holds on to a network namespace, so that any goroutine can work in
// it.
package namespace

import (
	"fmt"
	"os"
	"runtime"
	"sync"
	"syscall"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Namespace runs functions in a network namespace, from any thread.
type Namespace struct {
	Handle netns.NsHandle
	inode  uint64
	once   sync.Once
}

// Current returns the calling thread's network namespace.
func Current() (*Namespace, error) {
	handle, err := netns.Get()
	if err != nil {
		return nil, fmt.Errorf("opening the network namespace: %w", err)
	}
	var stat unix.Stat_t
	if err := unix.Fstat(int(handle), &stat); err != nil {
		handle.Close()
		return nil, fmt.Errorf("reading the network namespace: %w", err)
	}
	return &Namespace{Handle: handle, inode: stat.Ino}, nil
}

// Run calls f in the namespace.
func (n *Namespace) Run(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		// A locked thread ends with its goroutine, except for the main thread, whose
		// namespace /proc shows as the process's.
		if own, err := netns.Get(); err == nil {
			defer own.Close()
			defer func() {
				if netns.Set(own) == nil {
					runtime.UnlockOSThread()
				}
			}()
		}
		if err := netns.Set(n.Handle); err != nil {
			done <- fmt.Errorf("entering the network namespace: %w", err)
			return
		}
		done <- f()
	}()
	return <-done
}

// HasProcess reports whether a process is in the namespace.
func (n *Namespace) HasProcess(pid int) bool {
	stat, err := os.Stat(fmt.Sprintf("/proc/%d/ns/net", pid))
	return err == nil && n.holds(stat)
}

func (n *Namespace) holds(stat os.FileInfo) bool {
	sys, ok := inodeOf(stat)
	return ok && sys == n.inode
}

func (n *Namespace) Close() {
	if n != nil {
		n.once.Do(func() { n.Handle.Close() })
	}
}

func inodeOf(stat os.FileInfo) (uint64, bool) {
	sys, ok := stat.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, false
	}
	return sys.Ino, true
}
