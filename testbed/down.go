package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

// killTimeout limits the wait for killed processes to exit.
const killTimeout = 10 * time.Second

// Clean removes all resources of the test-bed in dir, even if it was
// interrupted or its directory is corrupt or missing. It is idempotent. The
// error lists the resources that could not be removed, one per line.
func Clean(ctx context.Context, dir string) error {
	l, err := newLayout(dir)
	if err != nil {
		return err
	}
	lock, err := l.operate(ctx, true)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	defer lock.Unlock()
	return l.teardown().clean(ctx)
}

// teardown finds and removes a bed's resources by their names, so it works
// without a valid state file.
type teardown struct{ layout }

func (l layout) teardown() teardown { return teardown{l} }

// clean is Clean under the lock.
func (t teardown) clean(ctx context.Context) error {
	m, _ := t.readMarker()
	if err := t.wipe(ctx); err != nil {
		return err
	}
	return t.removeDir(m)
}

// Leftovers lists the namespaces, cgroups, mounts, sockets and files of the
// test-bed in dir.
func Leftovers(dir string) ([]string, error) {
	l, err := newLayout(dir)
	if err != nil {
		return nil, err
	}
	names, err := l.listNS()
	if err != nil {
		return nil, err
	}
	var left []string
	for _, n := range names {
		left = append(left, "network namespace "+n)
	}
	for _, root := range l.teardown().cgroupRoots() {
		left = append(left, "cgroup "+root)
	}
	points, err := mountsBelow(l.dir)
	if err != nil {
		return nil, err
	}
	for _, p := range points {
		left = append(left, "mount "+p)
	}
	sockets, err := l.teardown().wireGuardSockets()
	if err != nil {
		return nil, err
	}
	for _, s := range sockets {
		left = append(left, "socket "+s)
	}
	if l.teardown().ownsDir() {
		left = append(left, "directory "+l.dir)
	}
	return left, nil
}

// ownsDir reports whether the directory belongs to a bed, which protects one that
// was named by mistake.
func (t teardown) ownsDir() bool {
	if _, err := os.Stat(t.dir); err != nil {
		return false
	}
	// A bed that was killed very early has an incomplete marker.
	if fileExists(t.marker()) || fileExists(t.marker()+tempSuffix) || t.isDefault() {
		return true
	}
	_, err := t.readState()
	return err == nil
}

// cgroupRoots returns the bed's cgroups that exist, whichever mount they were made through.
func (t teardown) cgroupRoots() []string {
	mounts := []string{t.ownCgroupMount()}
	if m, err := findCgroupMount(); err == nil && m != "" {
		mounts = append(mounts, m)
	}
	var roots []string
	for _, m := range mounts {
		root := filepath.Join(m, t.id)
		if _, err := os.Stat(filepath.Join(root, "cgroup.procs")); err != nil {
			continue
		}
		if owner := cgroupOwner(root); owner == "" || owner == t.dir {
			roots = append(roots, root)
		}
	}
	return roots
}

// wipe removes all of the bed's resources except its directory and marker; see
// removeDir.
func (t teardown) wipe(ctx context.Context) error {
	s, stateErr := t.readState()
	if stateErr == nil && s.Phase != PhaseStopping {
		s.Phase = PhaseStopping
		// A full disk must not keep anything from being removed.
		_ = t.writeState(s)
	}
	// Kill processes first, because they hold the other resources. Continue even if
	// one does not exit.
	killErr := t.killAll(ctx, s)
	errs := new(collector)
	errs.add(killErr)
	names, err := t.listNS()
	errs.add(err)
	for _, n := range names {
		errs.run(func() error { return deleteNS(n) })
	}
	if killErr == nil {
		for _, root := range t.cgroupRoots() {
			errs.run(func() error { return host.RemoveCgroup(ctx, root) })
		}
	}
	errs.run(t.removeWireGuardSockets)
	errs.run(func() error { return t.unmountAll(ctx, func(p string) bool { return p != t.ownCgroupMount() }) })
	if err := errs.wait(); err != nil {
		return err
	}
	// The cgroup file system can be unmounted only after the cgroups are removed.
	if err := t.unmountAll(ctx, func(string) bool { return true }); err != nil {
		return err
	}
	if !t.ownsDir() {
		return nil
	}
	return t.removeFiles()
}

// killAll kills every process of the bed, by cgroup and by recorded PID.
func (t teardown) killAll(ctx context.Context, s *State) error {
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	var errs []error
	for _, root := range t.cgroupRoots() {
		errs = append(errs, host.KillCgroup(ctx, root))
	}
	boot, err := bootID()
	if err != nil || s == nil || s.Boot != boot {
		return errors.Join(append(errs, err)...)
	}
	for _, p := range s.processes() {
		errs = append(errs, p.signal(unix.SIGKILL))
	}
	for _, p := range s.processes() {
		if !p.waitGone(ctx) {
			errs = append(errs, fmt.Errorf("process %d is still running after SIGKILL", p.PID))
		}
		p.reap()
	}
	return errors.Join(errs...)
}

// processes returns every process that the state has recorded.
func (s *State) processes() []*Process {
	ps := append(slices.Clone(s.World), s.DelayLine)
	for _, c := range s.Clusters {
		ps = append(ps, c.KVStore.Process)
		if c.BalancerHost() != "" {
			ps = append(ps, c.Router.Balancer.Process)
		}
		if c.Kubernetes != nil {
			ps = slices.AppendSeq(ps, maps.Values(c.Kubernetes.Processes))
		}
		for _, n := range c.Nodes {
			ps = append(ps, n.Agent, n.Kubelet)
		}
	}
	for _, m := range s.Machines {
		ps = append(ps, m.Init)
	}
	for _, p := range s.Pods {
		ps = append(ps, p.Process)
	}
	return slices.DeleteFunc(ps, func(p *Process) bool { return p == nil })
}

func (t teardown) unmountAll(ctx context.Context, which func(string) bool) error {
	points, err := mountsBelow(t.dir)
	if err != nil {
		return err
	}
	errs := new(collector)
	for _, p := range points {
		if which(p) {
			errs.run(func() error { return unmount(ctx, p) })
		}
	}
	return errs.wait()
}

// removeFiles empties the bed's directory except for its marker. It must not
// descend into a mount.
func (t teardown) removeFiles() error {
	if points, err := mountsBelow(t.dir); err != nil || len(points) > 0 {
		return errors.Join(err, fmt.Errorf("still mounted in the test-bed's directory: %v", points))
	}
	entries, err := os.ReadDir(t.dir)
	if err != nil {
		return err
	}
	var errs []error
	for _, e := range entries {
		if p := t.path(e.Name()); p != t.marker() {
			errs = append(errs, os.RemoveAll(p))
		}
	}
	return errors.Join(errs...)
}

// removeDir removes the marker and the directories that were made for the bed.
func (t teardown) removeDir(m marker) error {
	host.ReleaseNetnsDir()
	if err := os.Remove(t.marker()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	dirs := m.Dirs
	if t.isDefault() {
		dirs = append(dirs, t.dir)
	}
	if common := filepath.Dir(DefaultDir); strings.HasPrefix(t.dir, common+"/") {
		dirs = append(dirs, common) // another bed may have created it
	}
	for _, d := range dirs {
		// Only if empty: it may be in use by now.
		if err := os.Remove(d); err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTEMPTY) {
			return err
		}
	}
	return nil
}
