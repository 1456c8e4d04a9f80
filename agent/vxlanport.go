package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"causeway/agent/internal/portconflict"
	"causeway/datapath"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// vxlanPortPart leaves the VXLAN port to the primary CNI plugin, if that needs it.
type vxlanPortPart struct {
	noClose
	cfg Config
}

// Start fails if the primary CNI plugin needs the port, after releasing the port
// if an earlier run took it.
func (p *vxlanPortPart) Start(context.Context, *runner) error {
	if !p.cfg.Cluster.Chained {
		return nil
	}
	devices, err := vxlan.ForeignVXLANPorts()
	if err != nil {
		return err
	}
	file := filepath.Join(p.cfg.StateDir, "vxlan-conflict.json")
	owner, err := portconflict.Owner(file, devices, p.cfg.Node.VXLANPort)
	if owner == "" {
		return err
	}
	// The guard would drop the plugin's packets as unencrypted ones of ours.
	// It may go only once our device cannot send any.
	released := vxlan.RemoveVXLAN()
	if released == nil {
		released = datapath.DetachGuard(p.cfg.BPFFS)
	}
	conflict := fmt.Errorf("the cluster's network uses UDP port %d for its VXLAN device %s: %s; "+
		"if that device is no longer used, delete it and %s",
		p.cfg.Node.VXLANPort, owner, vxlan.ChangePortAdvice(), file)
	return errors.Join(conflict, err, released)
}

// watch restarts the agent when another device appears on its port, so
// that Start releases it.
func (p *vxlanPortPart) watch(*upkeep.Repairs) error {
	devices, err := vxlan.ForeignVXLANPorts()
	for name, port := range devices {
		if port == p.cfg.Node.VXLANPort {
			return fmt.Errorf("%w: device %s needs UDP port %d", upkeep.ErrMoved, name, port)
		}
	}
	return err
}
