package vxlan

import (
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/marks"
	"causeway/tunnel/upkeep"
)

// Reconciler maintains the device and sysctls that [Ensure] set up.
type Reconciler struct {
	cfg    Config
	device Device
	// onDevice attaches the BPF programs to a recreated device before it is
	// brought up.
	onDevice func() error
}

// NewReconciler returns a Reconciler, given the argument and result of [Ensure].
func NewReconciler(cfg Config, device Device, onDevice func() error) *Reconciler {
	cfg.setDefaults()
	cfg.MTU = device.MTU
	return &Reconciler{cfg: cfg, device: device, onDevice: onDevice}
}

// Keep restores the device after external changes. Pass it to [upkeep.Upkeep.Add].
func (k *Reconciler) Keep(r *upkeep.Repairs) error {
	link, err := netlink.LinkByName(k.cfg.Name)
	gone := errors.As(err, &netlink.LinkNotFoundError{})
	if err != nil && !gone {
		return fmt.Errorf("finding device %s: %w", k.cfg.Name, err)
	}
	thing := "device " + k.cfg.Name
	switch {
	case gone:
		if _, err := netlink.LinkByIndex(k.device.Index); err == nil {
			return fmt.Errorf("%w: device %s was removed, and another one has its index", upkeep.ErrMoved, k.cfg.Name)
		}
		r.Do("device", thing, k.recreate)
	case link.Attrs().Alias != marks.VXLANAlias:
		r.Do("device", thing, func() error {
			return fmt.Errorf("another device (%s) has its name: rename or remove that device", link.Type())
		})
	case link.Attrs().Index != k.device.Index:
		return fmt.Errorf("%w: device %s has another index", upkeep.ErrMoved, k.cfg.Name)
	case !k.matches(link.Attrs()):
		r.Do("device", thing, func() error { return k.configure(link) })
	}
	link, err = netlink.LinkByName(k.cfg.Name)
	if err != nil || link.Attrs().Index != k.device.Index {
		return upkeep.ErrDependencyMissing
	}
	restoreSysctls(r, k.cfg)
	return nil
}

func (k *Reconciler) matches(a *netlink.LinkAttrs) bool {
	return a.Flags&net.FlagUp != 0 && a.RawFlags&unix.IFF_NOARP != 0 && a.MTU == k.cfg.MTU &&
		a.HardwareAddr.String() == k.device.MAC
}

func (k *Reconciler) configure(link netlink.Link) error {
	mac, err := net.ParseMAC(k.device.MAC)
	if err == nil && link.Attrs().HardwareAddr.String() != k.device.MAC {
		err = netlink.LinkSetHardwareAddr(link, mac)
		link.Attrs().HardwareAddr = mac
	}
	if err != nil {
		return fmt.Errorf("setting the address of %s to %s: %w", k.cfg.Name, k.device.MAC, err)
	}
	return configure(link, k.cfg)
}

// recreate recreates the device with its previous index, which the BPF programs
// refer to.
func (k *Reconciler) recreate() error {
	link, err := addLink(k.cfg, k.device.Index)
	if err != nil {
		return err
	}
	if err = k.onDevice(); err == nil {
		err = k.configure(link)
	}
	if err != nil {
		return errors.Join(err, netlink.LinkDel(link))
	}
	return nil
}
