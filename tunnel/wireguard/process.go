package wireguard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/internal/companion"
	"causeway/tunnel/internal/namespace"
)

// socketDir holds the control sockets of userspace WireGuard. wgctrl looks
// there for NAME.sock (https://www.wireguard.com/xplatform/).
const socketDir = "/var/run/wireguard"

func socketPath(device string) string { return filepath.Join(socketDir, device+".sock") }

// process runs a slot's userspace WireGuard under a supervisor.
type process struct {
	device string
	// command is WireGuardConfig.Command, and args follow it.
	command, args []string
	netns         *namespace.Namespace
	supervisor    companion.Supervisor

	serving  bool // it has had a device, and was not stopped
	started  time.Time
	timeouts int // consecutive calls without a response
}

const (
	startTimeout = 5 * time.Second // to create the device and socket
	exitTimeout  = 2 * time.Second // to exit after SIGTERM
)

func newProcess(cfg *Config, device string, space *namespace.Namespace) process {
	args := []string{device, fmt.Sprint(cfg.MTU), fmt.Sprint(cfg.VXLANPort)}
	if cfg.TransitDir != "" {
		args = append(args, cfg.TransitDir)
	}
	return process{
		device: device, command: cfg.Command, args: args, netns: space,
		supervisor: companion.Supervisor{
			Name: "the userspace WireGuard process", MaxBackoff: 10 * time.Second,
			Group: cmp.Or(cfg.Group, &companion.Group{Cgroup: cfg.Cgroup}),
			Log:   companion.Log{Path: filepath.Join(cfg.StateDir, device+".log"), Largest: 1 << 20},
		},
	}
}

// pid returns the ID of the running process, or 0.
func (p *process) pid() int {
	if p.supervisor.Last().Exited() {
		return 0
	}
	return p.supervisor.Last().PID()
}

// recordHealthy is called by every check that finds the process with its device.
func (p *process) recordHealthy(now time.Time) {
	p.serving = true
	p.supervisor.Log.Trim()
	p.supervisor.ResetIfStable(now.Sub(p.started))
}

// recordFailure counts a restart, if the process was serving.
func (p *process) recordFailure(now time.Time, stuck bool) {
	if !p.serving {
		return
	}
	reason := "it exited or lost its device"
	p.serving = false
	if stuck {
		reason = "it stopped responding"
	}
	p.supervisor.Group.Failed(now, reason)
	p.supervisor.ResetIfStable(now.Sub(p.started))
}

// find adopts the process that serves the slot's socket, and returns its PID or 0.
// It may have a different version, path or MTU.
func (p *process) find() (int, error) {
	path := socketPath(p.device)
	n := len(p.command)
	elsewhere := 0
	found, err := p.supervisor.Adopt(path, func(pid int, args []string) bool {
		if !p.netns.HasProcess(pid) {
			elsewhere = pid
			return false
		}
		return n > 0 && len(args) > n && args[n] == p.device && slices.Equal(args[1:n], p.command[1:])
	})
	switch {
	case !errors.Is(err, companion.ErrForeign):
		return found.PID(), err
	case elsewhere != 0:
		return 0, permanentError{fmt.Errorf("the socket %s is served by process %d in another network namespace: "+
			"configure another encryption.deviceName, because all namespaces share the socket directory",
			path, elsewhere)}
	}
	return 0, permanentError{fmt.Errorf("%w: stop it, or configure another encryption.deviceName", err)}
}

// linkFinder returns a process's device, or nil if it does not exist yet.
type linkFinder func() (netlink.Link, error)

// start starts a process and waits for its device.
func (p *process) start(ctx context.Context, now time.Time, device linkFinder) (link netlink.Link, err error) {
	s := &p.supervisor
	// The node is out of service, so the first restart does not wait.
	if s.Failures() > 1 && now.Before(s.RetryAt()) {
		return nil, fmt.Errorf("%s exited %d times right after starting; waiting before the next restart: %s",
			s.Name, s.Failures(), s.Log.LastWords(0))
	}
	// Every start counts as a failure until the process is stable.
	defer func() { s.BackOff(time.Now()) }()
	if len(p.command) == 0 {
		return nil, permanentError{errors.New("no command is configured to run userspace WireGuard")}
	}
	if err := p.netns.Run(func() error {
		_, err := s.Start(exec.Command(p.command[0], slices.Concat(p.command[1:], p.args)...))
		return err
	}); err != nil {
		return nil, err
	}
	err = s.AwaitReady(ctx, startTimeout, func() (bool, error) {
		pid, err := p.find()
		if pid != 0 {
			link, _ = device() // It looks foreign until it has its alias.
		}
		return link != nil, err
	})
	p.started = now
	p.serving = err == nil
	return link, err
}

// stop terminates the process that serves the slot's socket, or else the
// last one started, and removes the socket file.
func (p *process) stop() error {
	if _, err := p.find(); err != nil {
		return err
	}
	grace := exitTimeout
	if p.timeouts > 0 {
		grace = 0 // An unresponsive process cannot handle SIGTERM.
	}
	p.serving = false
	p.timeouts = 0
	if err := p.supervisor.Last().Stop(context.Background(), grace); err != nil {
		return fmt.Errorf("stop userspace WireGuard: %w", err)
	}
	if err := os.Remove(socketPath(p.device)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing the socket of WireGuard's process: %w", err)
	}
	return nil
}
