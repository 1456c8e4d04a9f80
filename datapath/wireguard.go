package datapath

import (
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink"

	"causeway/identity"
)

// loadWireGuard loads the programs for each slot that has a tunnel address.
func (d *Datapath) loadWireGuard(cfg Config, l *loader) error {
	for slot, address := range cfg.Tunnel {
		if !address.IsValid() {
			continue
		}
		variables := map[string]any{
			"tunnel_address": toIP(address), "wireguard_tag": wireGuardTag | uint32(slot),
			"vxlan_port": cfg.vxlanPort(), "tunnel_ifindex": uint32(cfg.VXLANIndex),
		}
		if mesh := cfg.MeshTunnel[slot]; mesh.IsValid() {
			variables["mesh_tunnel_address"] = toIP(mesh)
		}
		if err := l.load(&d.wireguard[slot], _WireguardBytes, variables); err != nil {
			return err
		}
	}
	return nil
}

// wireGuardTag is WIREGUARD_TAG of bpf/lib/wireguard.h.
const wireGuardTag = 0xca5e0000

// AttachWireGuard attaches BPF programs to a slot's WireGuard device in the
// calling thread's network namespace. They tag decrypted packets, and allow
// only VXLAN and compact TCP between the slot's tunnel address and remote ones, in
// both directions. Call it before using each device; a new device replaces the
// slot's previous one. It is idempotent and safe for concurrent use.
func (d *Datapath) AttachWireGuard(slot uint8, ifindex int) error {
	if slot >= identity.TunnelSlots || d.wireguard[slot].FromWireguard == nil {
		return fmt.Errorf("WireGuard's slot %d has no tunnel address: give the node a pod CIDR",
			slot)
	}

	link, err := netlink.LinkByIndex(ifindex)
	if err != nil {
		return fmt.Errorf("finding WireGuard's device %d of slot %d: %w", ifindex, slot, err)
	}

	if header, ok := linkHeaders[link.Attrs().EncapType]; !ok || header != noHeader {
		return fmt.Errorf("device %s of slot %d has type %s instead of WireGuard: remove or rename it",
			link.Attrs().Name, slot, link.Attrs().EncapType)
	}

	d.wireguardMu.Lock()
	defer d.wireguardMu.Unlock()

	programs := &d.wireguard[slot]
	return errors.Join(
		d.attacher.move(fmt.Sprintf("wireguard%d-egress",
			slot), ifindex, egress, programs.ToWireguard),
		d.attacher.move(fmt.Sprintf("wireguard%d-ingress",
			slot), ifindex, ingress, programs.FromWireguard),
		d.settings.put(uint32(bpfSettingSETTING_WIREGUARD_LINKS)+uint32(slot), uint32(ifindex)),
	)
}

// OfferCompactTCP lets nodes exchange pods' IPv4 TCP with this one without VXLAN; see
// bpf/lib/compact.h. Call it once the WireGuard devices have their programs and their
// peers' allowed IPs. The offer lasts until the next [Load].
func (d *Datapath) OfferCompactTCP() error {
	// After a boot with ipv6.disable=1, WireGuard's ICMPv6 error for a packet without a
	// peer would use tables that the kernel has never allocated.
	if _, err := os.Stat("/proc/sys/net/ipv6"); err != nil {
		return errors.New("the kernel has no IPv6")
	}
	return d.settings.put(uint32(bpfSettingSETTING_COMPACT), 1)
}
