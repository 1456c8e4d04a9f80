// Package vxlan creates and maintains the VXLAN device that carries pod traffic between
// nodes. The BPF programs of package datapath redirect packets to it.
package vxlan

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/ports"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/underlay"
)

// DefaultName and DefaultPort (RFC 7348) are the tunnel device's defaults.
const (
	DefaultName = "causeway0"
	DefaultPort = ports.VXLAN
)

// Config configures the VXLAN device.
type Config struct {
	// Name of the device; default DefaultName.
	Name string
	// Port is the UDP port that all nodes of the mesh use; default DefaultPort.
	Port uint16
	// MTU is the inner MTU in bytes. By default it is derived from the interface
	// that has Address.
	MTU int
	// Address is the node's underlay address.
	Address netip.Addr
	// Cluster is the name of the node's cluster. Other clusters may have a node
	// with the same Address.
	Cluster string
	// IPv6 enables IPv6 forwarding, for pods with IPv6 addresses.
	IPv6 bool
	// Guarded leaves the global forwarding settings to a [host.HostGuard].
	Guarded bool
}

func (cfg *Config) setDefaults() {
	if cfg.Name == "" {
		cfg.Name = DefaultName
	}
	if cfg.Port == 0 {
		cfg.Port = DefaultPort
	}
}

// Device describes an existing VXLAN device.
type Device struct {
	Name  string
	Index int
	MAC   string
	MTU   int
}

// Ensure creates the node's VXLAN device in external mode, where
// per-packet metadata sets the destination and source identity. An existing
// Causeway device is kept if correct, so that traffic survives agent restarts,
// and replaced otherwise. A foreign device is an error.
func Ensure(cfg Config) (Device, error) {
	cfg.setDefaults()
	if cfg.MTU == 0 {
		_, mtu, err := underlay.FindUnderlay(cfg.Address)
		if err != nil {
			return Device{}, err
		}
		cfg.MTU = underlay.PodMTU(mtu, cfg.Address)
	}
	link, made, err := ensureLink(cfg)
	if err != nil {
		return Device{}, err
	}
	if err := configure(link, cfg); err != nil {
		if made {
			err = errors.Join(err, netlink.LinkDel(link))
		}
		return Device{}, err
	}
	return Device{Name: cfg.Name, Index: link.Attrs().Index, MAC: deviceMAC(cfg).String(), MTU: cfg.MTU}, nil
}

// deviceMAC returns a MAC address that is unique to the node. The kernel drops
// packets from its own MAC as a loop. By default, systemd-udevd would derive
// the MAC from the machine ID, which cloned VMs share.
func deviceMAC(cfg Config) net.HardwareAddr {
	sum := sha256.Sum256(append(cfg.Address.Unmap().AsSlice(), cfg.Cluster...))
	const multicast, local = 1, 2
	sum[0] = sum[0]&^multicast | local
	return sum[:6]
}

// ensureLink returns the device, and whether it was just created.
func ensureLink(cfg Config) (link netlink.Link, made bool, err error) {
	old, err := netlink.LinkByName(cfg.Name)
	if err != nil && !errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil, false, fmt.Errorf("finding device %s: %w", cfg.Name, err)
	}
	if err == nil {
		if old.Attrs().Alias != marks.VXLANAlias {
			return nil, false, fmt.Errorf("device %s (%s) exists and is not Causeway's: rename or remove it",
				cfg.Name, old.Type())
		}
		if vxlan, ok := old.(*netlink.Vxlan); ok && vxlan.FlowBased && vxlan.Port == int(cfg.Port) {
			return old, false, nil
		}
		if err := netlink.LinkDel(old); err != nil {
			return nil, false, fmt.Errorf("removing the outdated device %s: %w", cfg.Name, err)
		}
	}
	link, err = addLink(cfg, 0)
	return link, err == nil, err
}

// addLink creates the device. An index of 0 lets the kernel choose one.
func addLink(cfg Config, index int) (netlink.Link, error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU, attrs.Index, attrs.HardwareAddr = cfg.Name, cfg.MTU, index, deviceMAC(cfg)
	err := netlink.LinkAdd(&netlink.Vxlan{LinkAttrs: attrs, FlowBased: true, Port: int(cfg.Port)})
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil, fmt.Errorf("the kernel has no VXLAN: load the module vxlan: %w", err)
	}
	if errors.Is(err, unix.EEXIST) {
		return nil, fmt.Errorf("another VXLAN device in external mode uses UDP port %d: %s: %w",
			cfg.Port, ChangePortAdvice(), err)
	}
	if err != nil {
		return nil, fmt.Errorf("adding VXLAN device %s: %w", cfg.Name, err)
	}
	link, err := netlink.LinkByName(cfg.Name)
	if err != nil {
		return nil, fmt.Errorf("finding VXLAN device %s: %w", cfg.Name, err)
	}
	if err := netlink.LinkSetAlias(link, marks.VXLANAlias); err != nil {
		return nil, errors.Join(fmt.Errorf("setting the alias of %s: %w", cfg.Name, err), netlink.LinkDel(link))
	}
	return link, nil
}

func configure(link netlink.Link, cfg Config) error {
	if link.Attrs().MTU != cfg.MTU {
		if err := netlink.LinkSetMTU(link, cfg.MTU); err != nil {
			return fmt.Errorf("setting the MTU of %s to %d: %w", cfg.Name, cfg.MTU, err)
		}
	}
	if mac := deviceMAC(cfg); !bytes.Equal(link.Attrs().HardwareAddr, mac) {
		if err := netlink.LinkSetHardwareAddr(link, mac); err != nil {
			return fmt.Errorf("setting the address of %s to %s: %w", cfg.Name, mac, err)
		}
	}
	// The datapath addresses tunnel endpoints by IP only.
	if err := netlink.LinkSetARPOff(link); err != nil {
		return fmt.Errorf("disable ARP on %s: %w", cfg.Name, err)
	}
	if err := setSysctls(cfg); err != nil {
		return err
	}
	err := netlink.LinkSetUp(link)
	if errors.Is(err, unix.EADDRINUSE) {
		return fmt.Errorf("UDP port %d is in use (see \"ip -d link show type vxlan\" and \"ss -lunp\"): %s: %w",
			cfg.Port, ChangePortAdvice(), err)
	}
	if err != nil {
		return fmt.Errorf("setting %s up: %w", cfg.Name, err)
	}
	return nil
}
