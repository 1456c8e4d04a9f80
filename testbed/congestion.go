package testbed

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

const congestionSysctl = "ipv4/tcp_congestion_control"

// useLossBasedTCP sets the default congestion control in all of the bed's
// namespaces. They inherit the host's, and BBR would hide the effect of loss
// that most users see.
func (dl delayLine) useLossBasedTCP() error {
	// Only the host's namespace can select an algorithm that is missing from
	// tcp_allowed_congestion_control. Reno is always allowed.
	if setSysctls(dl.underlayNS(), congestionSysctl+"=cubic") != nil {
		if err := setSysctls(dl.underlayNS(), congestionSysctl+"=reno"); err != nil {
			return fmt.Errorf("selecting a loss-based TCP congestion control: %w", err)
		}
	}
	names, err := dl.listNS()
	if err != nil {
		return err
	}
	for _, ns := range names {
		// A pod's namespace may be in the middle of being created or deleted.
		err := dl.copyCongestionControl(ns)
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.EINVAL) {
			return err
		}
	}
	return nil
}

// copyCongestionControl gives a namespace the underlay's congestion control.
func (l layout) copyCongestionControl(ns string) error {
	want, err := congestionControl(l.underlayNS())
	if err != nil {
		return err
	}
	if have, err := congestionControl(ns); err != nil || have == want {
		return err
	}
	if err := setSysctls(ns, congestionSysctl+"="+want); err != nil {
		return fmt.Errorf("selecting TCP congestion control %s in %s: %w", want, ns, err)
	}
	return nil
}

func congestionControl(ns string) (name string, err error) {
	err = host.InNS(ns, func() error {
		text, err := os.ReadFile("/proc/sys/net/" + congestionSysctl)
		name = strings.TrimSpace(string(text))
		return err
	})
	return name, err
}
