package datapath

import (
	"fmt"
	"os"
	"strings"
)

// Origin describes the pinned maps as Load found them.
type Origin struct {
	// ID is the same for all agents that adopt the same maps. It changes when they
	// are created again, as after a reboot.
	ID string
	// Empty is true if they had no remote nodes and no frontends.
	Empty bool
}

// Origin returns the state that Load has adopted.
func (d *Datapath) Origin() Origin { return d.origin }

// readOrigin identifies the maps by the kernel's ID of the one that is never
// replaced. The ID is empty if the kernel does not reveal it.
func readOrigin(maps *bpfMaps) Origin {
	node, nodeErr := maps.Nodes.NextKeyBytes(nil)
	frontend, frontendErr := maps.Frontends.NextKeyBytes(nil)
	o := Origin{Empty: nodeErr == nil && frontendErr == nil && node == nil && frontend == nil}
	boot, bootErr := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if info, err := maps.Layout.Info(); err == nil && bootErr == nil {
		if id, ok := info.ID(); ok {
			o.ID = fmt.Sprintf("%s/%d", strings.TrimSpace(string(boot)), id)
		}
	}
	return o
}
