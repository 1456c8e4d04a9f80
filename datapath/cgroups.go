package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/cilium/ebpf"

	"causeway/internal/problem"
)

// socketHook is one of the socket load balancer's programs.
type socketHook struct {
	name   string
	attach ebpf.AttachType
	prog   *ebpf.Program
}

// socketHooks returns the programs in the order of attachment: those that undo
// or clean up a translation come before those that make one.
func socketHooks(p *socketPrograms, timeouts *timeoutsPrograms) []socketHook {
	return []socketHook{
		{"sock-release", ebpf.AttachCgroupInetSockRelease, p.SockRelease},
		{"recvmsg4", ebpf.AttachCGroupUDP4Recvmsg, p.Recvmsg4},
		{"recvmsg6", ebpf.AttachCGroupUDP6Recvmsg, p.Recvmsg6},
		{"getpeername4", ebpf.AttachCgroupInet4GetPeername, p.Getpeername4},
		{"getpeername6", ebpf.AttachCgroupInet6GetPeername, p.Getpeername6},
		{"sock-ops", ebpf.AttachCGroupSockOps, timeouts.ShortenSynTimeout},
		{"sendmsg4", ebpf.AttachCGroupUDP4Sendmsg, p.Sendmsg4},
		{"sendmsg6", ebpf.AttachCGroupUDP6Sendmsg, p.Sendmsg6},
		{"connect4", ebpf.AttachCGroupInet4Connect, p.Connect4},
		{"connect6", ebpf.AttachCGroupInet6Connect, p.Connect6},
	}
}

// childPrefix starts the names of links to child cgroups. The cgroup's ID follows
// rather than its name, because bpffs rejects the dot in kubepods.slice.
const childPrefix = "cgroup-"

// socketAttacher attaches the socket programs to a cgroup or, with
// [Config.ChildCgroups], to each of its children.
type socketAttacher struct {
	attacher *attacher
	hooks    []socketHook
	cgroup   string
	perChild bool

	mu       sync.Mutex
	attached map[uint64]bool // children, by cgroup ID
	problems problem.Latest
}

// attach attaches the programs to the cgroup or to its children, and then
// removes the links of the other mode.
func (s *socketAttacher) attach() error {
	if !s.perChild {
		for _, h := range s.hooks {
			if err := s.attacher.cgroup(h.name, s.cgroup, h.attach, h.prog); err != nil {
				return err
			}
		}
		return s.detachChildren(nil)
	}

	if attached, err := s.attachChildren(); err != nil && attached == 0 {
		return err
	}

	var errs []error
	for _, h := range slices.Backward(s.hooks) {
		errs = append(errs, s.attacher.remove(h.name))
	}
	return errors.Join(errs...)
}

// attachChildren attaches the programs to child cgroups that lack them, and
// returns how many children have them. It records failures for listProblems.
func (s *socketAttacher) attachChildren() (attached int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	defer func() {
		var failures []string
		if err != nil {
			failures = strings.Split(err.Error(), "\n")
		}
		s.problems.Set(problem.Reported(problem.Datapath, failures...).Sorted()...)
	}()
	paths, err := childrenOf(s.cgroup)
	if err != nil {
		return 0, err
	}

	var errs []error
	now := map[uint64]bool{}
	for id, path := range paths {
		if !s.attached[id] {
			if err := s.attachChild(id, path); err != nil {
				if !errors.Is(err, fs.ErrNotExist) { // The cgroup may just have been removed.
					errs = append(errs, err)
				}
				continue
			}
		}
		now[id] = true
	}

	s.attached = now
	return len(now), errors.Join(append(errs, s.detachChildren(paths), checkOutside(s.cgroup))...)
}

func (s *socketAttacher) attachChild(id uint64, path string) error {
	for _, h := range s.hooks {
		err := s.attacher.cgroup(fmt.Sprint(childPrefix, id, "-", h.name), path, h.attach, h.prog)
		if errors.Is(err, syscall.EPERM) {
			return fmt.Errorf("%w: another program holds this hook exclusively; "+
				"Cilium does on nodes that have run since a release before 1.14, until they reboot", err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// detachChildren removes the links to all child cgroups except those in keep.
func (s *socketAttacher) detachChildren(keep map[uint64]string) error {
	names, err := s.attacher.names(childPrefix)
	errs := []error{err}
	for _, name := range names {
		number, _, _ := strings.Cut(strings.TrimPrefix(name, childPrefix), "-")
		if id, _ := strconv.ParseUint(number, 10, 64); keep[id] == "" {
			errs = append(errs, s.attacher.remove(name))
		}
	}
	return errors.Join(errs...)
}

// childrenOf returns the paths of a cgroup's children by their IDs.
func childrenOf(cgroup string) (map[uint64]string, error) {
	entries, err := os.ReadDir(cgroup)
	if err != nil {
		return nil, fmt.Errorf("listing cgroups: %w", err)
	}
	paths := map[uint64]string{}
	for _, e := range entries {
		var st syscall.Stat_t
		if path := filepath.Join(cgroup, e.Name()); e.IsDir() && syscall.Stat(path, &st) == nil {
			paths[st.Ino] = path
		}
	}
	return paths, nil
}

// checkOutside fails if this process is a direct member of the cgroup. The
// agent runs in a pod, so other pods would be too, and the children's programs
// would not apply to them.
func checkOutside(cgroup string) error {
	members, err := os.ReadFile(filepath.Join(cgroup, "cgroup.procs"))
	if err != nil {
		return fmt.Errorf("listing the processes of cgroup %s: %w", cgroup, err)
	}
	if slices.Contains(strings.Fields(string(members)), strconv.Itoa(os.Getpid())) {
		return fmt.Errorf("pods run directly in the cgroup %s, where Cilium translates Services first, "+
			"so global Services use only local backends: switch the node to cgroup v2", cgroup)
	}
	return nil
}

// refresh attaches the programs to new child cgroups.
func (s *socketAttacher) refresh() {
	if s.perChild {
		_, _ = s.attachChildren() // Problems reports the error.
	}
}
