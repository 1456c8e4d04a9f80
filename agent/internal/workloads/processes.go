package workloads

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/svid"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

// ProcessRule gives an identity to the host processes that match all its selectors.
type ProcessRule struct {
	// UID is nil for any user, and Unit is empty for any systemd unit.
	UID                       *uint32
	Unit                      string
	Namespace, ServiceAccount string
}

// process describes the caller of a machine's socket.
type process struct {
	uid   uint32
	unit  string
	netns os.FileInfo
	// onHost is true in the agent's network namespace.
	onHost bool
}

// isIn reports whether p is in a pod's network namespace. A path in /proc never
// matches: it names another pod's namespace once its PID has been reused.
func (p process) isIn(netns string) bool {
	if p.onHost || strings.HasPrefix(filepath.Clean(netns), "/proc/") {
		return false
	}
	info, err := os.Stat(netns)
	return err == nil && os.SameFile(info, p.netns)
}

// matches requires a unit of a process in another network namespace, so that the
// root of a container is not taken for the host's.
func (r ProcessRule) matches(p process) bool {
	if r.Unit == "" {
		return p.onHost && r.UID != nil && *r.UID == p.uid
	}
	return r.Unit == p.unit && (r.UID == nil || *r.UID == p.uid)
}

// holdProcesses returns the caller for each rule. It must precede restoreCredentials.
func (s *Server) holdProcesses(ctx context.Context) (callers []*pod) {
	for _, r := range s.cfg.Processes {
		callers = append(callers, s.callers.hold(ctx, svid.Pod{
			Namespace: r.Namespace, Name: "process-" + r.ServiceAccount, ServiceAccount: r.ServiceAccount,
			UID: nodeapi.ProcessUID + r.ServiceAccount,
		}))
	}
	return callers
}

// serveMachine serves the socket for declared pods and host processes.
func (s *Server) serveMachine(ctx context.Context, callers []*pod) {
	if !hasPeerPidfd() {
		s.problems.setDetail("socket", "workloadSocket is not served: identifying its callers requires Linux 6.5 or later")
		return
	}
	for ctx.Err() == nil {
		l, err := listenForAll(s.cfg.Socket)
		if err == nil {
			s.problems.clear("socket")
			err = s.serveSocket(ctx, l, func(c *net.UnixConn) *pod { return s.identifyProcess(c, callers) })
		}
		if ctx.Err() == nil {
			s.problems.set("socket", problem.New(problem.WorkloadIdentity,
				"cannot serve the SPIFFE Workload API at %s: %v", s.cfg.Socket, err))
			wait.Sleep(ctx, listenRetry)
		}
	}
}

// hasPeerPidfd reports whether the kernel has SO_PEERPIDFD. Without it, a caller
// whose PID was reused would get the identity of the new process.
func hasPeerPidfd() bool {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return true // Listening reports the error.
	}
	defer unix.Close(fd)
	_, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEERPIDFD) // ENODATA, as it has no peer
	return !errors.Is(err, unix.ENOPROTOOPT)
}

// listenForAll leaves the mode of an existing directory to its owner.
func listenForAll(socket string) (*net.UnixListener, error) {
	dir := filepath.Dir(socket)
	if _, err := os.Stat(dir); err != nil {
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755)); err != nil {
			return nil, err
		}
	}
	return listenAt(socket, 0o666)
}

// identifyProcess returns the declared pod whose network namespace the caller is
// in, or else the caller of the first rule that matches.
func (s *Server) identifyProcess(c *net.UnixConn, callers []*pod) *pod {
	caller, err := inspectPeer(c)
	if err != nil {
		s.cfg.Log.Debug("cannot identify a caller of the Workload API", "error", err)
		return nil
	}
	for row := range s.cfg.Tables.Endpoints.All(s.cfg.Tables.DB.ReadTxn()) {
		if caller.isIn(row.Object.NetNS) {
			_, key := subjectOf(&row.Object)
			s.mu.Lock()
			p := s.callers.pods[key]
			s.mu.Unlock()
			return p
		}
	}
	if i := slices.IndexFunc(s.cfg.Processes, func(r ProcessRule) bool { return r.matches(caller) }); i >= 0 {
		return callers[i]
	}
	s.cfg.Log.Debug("no rule matches a caller of the Workload API", "uid", caller.uid, "unit", caller.unit)
	return nil
}

// inspectPeer describes the process that connected. Its PID may have been reused
// since, so what /proc says counts only if the socket's pidfd is alive afterwards.
func inspectPeer(c *net.UnixConn) (process, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return process{}, err
	}
	var peer *unix.Ucred
	var pidfd int
	if failure := raw.Control(func(fd uintptr) {
		if peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			pidfd, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PEERPIDFD)
		}
	}); failure != nil || err != nil {
		return process{}, fmt.Errorf("read the peer's credentials and pidfd: %w", errors.Join(failure, err))
	}
	defer unix.Close(pidfd)
	netns, netnsErr := os.Stat(fmt.Sprintf("/proc/%d/ns/net", peer.Pid))
	cgroups, cgroupErr := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", peer.Pid))
	// Not /proc/self: the main thread may be visiting a pod's namespace.
	own, ownErr := os.Stat("/proc/thread-self/ns/net")
	if err := errors.Join(netnsErr, cgroupErr, ownErr, checkAlive(pidfd)); err != nil {
		return process{}, fmt.Errorf("inspect process %d: %w", peer.Pid, err)
	}
	return process{uid: peer.Uid, unit: unitOf(string(cgroups)), netns: netns, onHost: os.SameFile(netns, own)}, nil
}

// checkAlive polls a pidfd, which becomes readable when its process exits.
func checkAlive(pidfd int) error {
	for {
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
		if err == nil && ready > 0 {
			return errors.New("it has exited")
		}
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// unitOf returns the system unit in a /proc/PID/cgroup. That is the first name
// below the slices: whoever owns the unit can choose the names below it.
func unitOf(cgroups string) string {
	for line := range strings.Lines(cgroups) {
		if path, ok := strings.CutPrefix(strings.TrimSuffix(line, "\n"), "0::/"); ok {
			for name := range strings.SplitSeq(path, "/") {
				if !strings.HasSuffix(name, ".slice") {
					return name
				}
			}
		}
	}
	return ""
}
