package tunnel

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// control is the subset of wgctrl's client that reads and configures devices.
type control interface {
	Device(name string) (*wgtypes.Device, error)
	ConfigureDevice(name string, cfg wgtypes.Config) error
	Close() error
}

// Response timeouts for a userspace process. A stopped process will never
// respond. A running one may only be short of CPU, and killing it, with all its
// sessions, would make that worse. timeoutPerPeer allows for the key
// computation when a peer is added, and for its lines of output when it is
// read.
const (
	stoppedTimeout  = 2 * time.Second
	responseTimeout = 10 * time.Second
	timeoutPerPeer  = 2 * time.Millisecond
)

// How long a stopped or a running process may be unresponsive before it is
// killed and restarted.
const (
	killStoppedAfter      = 3 * time.Second
	killUnresponsiveAfter = 20 * time.Second
)

// errNoResponse means that a userspace process did not respond in time.
var errNoResponse = errors.New("no response")

// noResponseError makes an error match errNoResponse without changing its text.
type noResponseError struct{ error }

func (s noResponseError) Is(target error) bool { return target == errNoResponse }

// device reads the slot's device.
func (s *slot) device() (device *wgtypes.Device, err error) {
	answer := make(chan *wgtypes.Device, 1)
	client, name := s.control, s.link.name // copied: the call may outlive the device
	err = s.call(len(s.sessions), func() error {
		device, err := client.Device(name)
		answer <- device
		return err
	})
	if err != nil {
		return nil, err
	}
	return <-answer, nil
}

// change writes to the slot's device.
func (s *slot) change(cfg wgtypes.Config) error {
	client, name := s.control, s.link.name
	return s.call(len(cfg.Peers), func() error { return client.ConfigureDevice(name, cfg) })
}

// call runs f, with a timeout for userspace devices that grows with the number
// of peers involved. After a timeout, f returns when the process exits. Kernel
// devices always respond.
func (s *slot) call(peers int, f func() error) error {
	if s.link.kind != KindUserspace {
		return f()
	}
	start, done := time.Now(), make(chan error, 1)
	go func() { done <- f() }()
	last := time.After(responseTimeout + time.Duration(peers)*timeoutPerPeer)
	for first := time.After(stoppedTimeout); ; {
		select {
		case err := <-done:
			s.link.process.unresponsiveSince = time.Time{}
			return err
		case <-first:
			if !stopped(s.link.process.pid) {
				continue
			}
		case <-last:
		}
		break
	}
	if s.link.process.unresponsiveSince.IsZero() {
		s.link.process.unresponsiveSince = start
	}
	why := "is not responding"
	if stopped(s.link.process.pid) {
		why = "is not responding because it is stopped"
	}
	return noResponseError{
		fmt.Errorf("WireGuard process %d of %s %s; if this persists, it will be killed and restarted",
			s.link.process.pid, s.link.name, why),
	}
}

// stopped reports whether a signal or debugger has stopped a process (states T
// and t in proc(5)).
func stopped(pid int) bool { return strings.EqualFold(processState(pid), "T") }

// processState returns a process's state letter (proc(5)), or "" if the process
// does not exist.
func processState(pid int) string {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return ""
	}
	// The state follows the name, which may contain anything.
	after := strings.LastIndexByte(string(stat), ')')
	if after < 0 || after+2 >= len(stat) {
		return ""
	}
	return string(stat[after+2])
}
