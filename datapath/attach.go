package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
)

// Ways to attach a program to a network device.
const (
	// AttachTCX uses a BPF link, which is replaced atomically. It requires Linux
	// 6.6 or later.
	AttachTCX = "tcx"
	// AttachClsact uses a filter in the device's clsact qdisc. It is also
	// replaced atomically, but other software can remove it; see
	// [Datapath.KeepFilters].
	AttachClsact = "clsact"
)

// hook is a tc attach point: ingress or egress.
type hook uint8

const (
	ingress hook = iota
	egress
)

// attacher attaches programs so that they outlive the process, either as BPF
// links pinned in dir or as tc filters. It replaces an attached program
// atomically, so no packet is missed.
type attacher struct {
	dir  string
	mode string

	// mu serializes filter changes. filters holds the desired filters and
	// problems their current faults, both by name.
	mu       sync.Mutex
	filters  map[string]filter
	problems map[string]string
}

func newAttacher(dir, mode string) attacher {
	return attacher{
		dir: dir, mode: mode, filters: map[string]filter{}, problems: map[string]string{},
	}
}

// AttachIngress attaches a BPF program that is not part of the datapath to the
// ingress of a device in the calling thread's network namespace. It outlives
// the process, as a BPF link pinned in dir or, without tcx, as a tc filter.
func AttachIngress(dir, name string, ifindex int, prog *ebpf.Program) error {
	a := newAttacher(dir, AttachTCX)
	return a.device(name, ifindex, ingress, prog)
}

// device attaches prog to a network device in the calling thread's namespace.
// name must be unique on the node.
func (a *attacher) device(name string, ifindex int, at hook, prog *ebpf.Program) error {
	if a.mode == AttachTCX {
		err := a.tcx(name, ifindex, at, prog)
		if err == nil {
			return a.removeFilter(name, ifindex, at)
		}
		if !errors.Is(err, ebpf.ErrNotSupported) {
			return err
		}
		a.mode = AttachClsact
	}

	if err := a.setFilter(name, filter{ifindex, at, prog}); err != nil {
		return err
	}
	return a.remove(name)
}

// move is like device, but also detaches name from its previous device.
func (a *attacher) move(name string, ifindex int, at hook, prog *ebpf.Program) error {
	if err := a.device(name, ifindex, at, prog); err != nil {
		return err
	}
	return removeNamedFilters(name, at, ifindex)
}

// detach removes the named program from its device, if it is attached.
func (a *attacher) detach(name string, at hook) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.forget(name)
	return errors.Join(a.release(name), removeNamedFilters(name, at, 0))
}

func (a *attacher) tcx(name string, ifindex int, at hook, prog *ebpf.Program) error {
	replaced, err := a.replace(name, prog, func(info *link.Info) bool {
		return info.TCX() != nil && int(info.TCX().Ifindex) == ifindex
	})
	if replaced || err != nil {
		return err
	}

	attach := ebpf.AttachTCXIngress
	if at == egress {
		attach = ebpf.AttachTCXEgress
	}

	l, err := link.AttachTCX(link.TCXOptions{
		Interface: ifindex, Program: prog, Attach: attach, Anchor: a.anchor(name, ifindex),
	})
	if err != nil {
		return fmt.Errorf("attaching %s to device %d: %w", name, ifindex, err)
	}
	return a.pin(l, name)
}

// cgroup attaches prog to the cgroup at path.
func (a *attacher) cgroup(name, path string, attach ebpf.AttachType, prog *ebpf.Program) error {
	var st syscall.Stat_t
	if err := syscall.Stat(path, &st); err != nil {
		return fmt.Errorf("cgroup %s: %w", path, err)
	}

	// A cgroup's ID is the inode of its directory.
	replaced, err := a.replace(name, prog, func(info *link.Info) bool {
		return info.Cgroup() != nil && info.Cgroup().CgroupId == st.Ino
	})
	if replaced || err != nil {
		return err
	}

	l, err := link.AttachCgroup(link.CgroupOptions{Path: path, Attach: attach, Program: prog})
	if err != nil {
		return fmt.Errorf("attaching %s to cgroup %s: %w", name, path, err)
	}
	return a.pin(l, name)
}

// namespace attaches prog to the calling thread's network namespace.
func (a *attacher) namespace(name string, prog *ebpf.Program) error {
	ns, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return fmt.Errorf("opening the network namespace: %w", err)
	}
	defer ns.Close()
	var st syscall.Stat_t
	if err := syscall.Fstat(int(ns.Fd()), &st); err != nil {
		return fmt.Errorf("stat the network namespace: %w", err)
	}

	replaced, err := a.replace(name, prog, func(info *link.Info) bool {
		return info.NetNs() != nil && uint64(info.NetNs().NetnsInode) == st.Ino
	})
	if replaced || err != nil {
		return err
	}

	l, err := link.AttachNetNs(int(ns.Fd()), prog)
	if err != nil {
		return fmt.Errorf("attaching %s to the network namespace: %w", name, err)
	}
	return a.pin(l, name)
}

// replace updates the named pinned link to prog, and reports whether the link
// exists and satisfies inPlace. It removes a link that is attached elsewhere or
// whose device is gone.
func (a *attacher) replace(
	name string, prog *ebpf.Program, inPlace func(*link.Info) bool,
) (bool, error) {
	l, err := link.LoadPinnedLink(a.path(name), nil)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("opening the pinned link %s: %w", a.path(name), err)
	}
	defer l.Close()
	info, err := l.Info()
	if err != nil || !inPlace(info) {
		return false, a.release(name)
	}

	if have, err := prog.Info(); err == nil {
		if id, ok := have.ID(); ok && id == info.Program {
			return true, nil
		}
	}

	if err := l.Update(prog); err != nil {
		return false, fmt.Errorf("replacing the program of link %s: %w", a.path(name), err)
	}
	return true, nil
}

func (a *attacher) pin(l link.Link, name string) error {
	defer l.Close()
	if err := l.Pin(a.path(name)); err != nil {
		return fmt.Errorf("pinning link %s: %w", a.path(name), err)
	}
	return nil
}

// release is like remove, but the program is detached when it returns. tcx accepts a
// program only once per interface, so attaching it under another name needs that.
func (a *attacher) release(name string) error {
	if l, err := link.LoadPinnedLink(a.path(name), nil); err == nil {
		_ = l.Detach() // If it fails, removing the pin detaches the link a little later.
		l.Close()
	}

	return a.remove(name)
}

// remove unpins a link. The kernel then detaches its program in the background.
func (a *attacher) remove(name string) error {
	if err := os.Remove(a.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing the pinned link: %w", err)
	}
	return nil
}

// names returns the names of the pinned links that start with prefix.
func (a *attacher) names(prefix string) ([]string, error) {
	entries, err := os.ReadDir(a.dir)
	if err != nil {
		return nil, fmt.Errorf("listing pinned links: %w", err)
	}
	var names []string
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), prefix) {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

func (a *attacher) path(name string) string { return filepath.Join(a.dir, name) }

// hasDevice reports whether the device of a pinned link still exists.
func (a *attacher) hasDevice(name string) bool {
	l, err := link.LoadPinnedLink(a.path(name), nil)
	if err != nil {
		return false
	}
	defer l.Close()
	info, err := l.Info()
	return err == nil && info.TCX() != nil && info.TCX().Ifindex != 0
}
