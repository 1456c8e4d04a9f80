package wireguard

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

// maxTimeouts is the number of consecutive timeouts after which a process is
// killed and restarted.
const maxTimeouts = 2

// errNoResponse means that a userspace process did not respond in time.
var errNoResponse = errors.New("no response")

// noResponseError makes an error match errNoResponse without changing its text.
type noResponseError struct{ error }

func (s noResponseError) Is(target error) bool { return target == errNoResponse }

// device reads the slot's device.
func (s *slot) device() (device *wgtypes.Device, err error) {
	answer := make(chan *wgtypes.Device, 1)
	client := s.control
	name := s.link.name // copied: the call may outlive the device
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
	client := s.control
	name := s.link.name
	return s.call(len(cfg.Peers), func() error { return client.ConfigureDevice(name, cfg) })
}

// call runs f, with a timeout for userspace devices that grows with the number
// of peers involved. After a timeout, f returns when the process exits. Kernel
// devices always respond.
func (s *slot) call(peers int, f func() error) error {
	if s.link.kind != KindUserspace {
		return f()
	}
	p := &s.link.process
	done := make(chan error, 1)
	go func() { done <- f() }()
	// Count short waits, so that a stall of the agent uses up only one of them.
	const step = 250 * time.Millisecond
	why := "is not responding"
	for waited := step; waited <= responseTimeout+time.Duration(peers)*timeoutPerPeer; waited += step {
		select {
		case err := <-done:
			p.timeouts = 0
			return err
		case <-time.After(step):
		}
		if waited >= stoppedTimeout && stopped(p.pid()) {
			why += " because it is stopped"
			break
		}
	}
	p.timeouts++
	return noResponseError{
		fmt.Errorf("WireGuard process %d of %s %s; if this persists, it will be killed and restarted",
			p.pid(), s.link.name, why),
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
