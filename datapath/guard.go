package datapath

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/vishvananda/netlink"

	"causeway/internal/ports"
)

const (
	guardEgressName  = guardPrefix + "egress"
	guardIngressName = guardPrefix + "ingress"
	guardPrefix      = "underlay-"
)

// Link-layer header lengths in bytes.
const (
	ethernetHeader = 14
	noHeader       = 0
)

// linkHeaders maps a link type, as "ip link" shows it, to its header length.
// The programs cannot skip the headers of other types.
var linkHeaders = map[string]uint32{
	"ether": ethernetHeader, "loopback": ethernetHeader,
	"none": noHeader, "rawip": noHeader, "ppp": noHeader, "ipip": noHeader, "sit": noHeader, "tunnel6": noHeader,
}

// loadGuard loads the guard for the underlay interface.
func (d *Datapath) loadGuard(cfg Config, l *loader) error {
	if cfg.UnderlayIndex == 0 {
		return nil
	}

	link, err := netlink.LinkByIndex(cfg.UnderlayIndex)
	if err != nil {
		return fmt.Errorf("find the underlay interface, device %d: %w", cfg.UnderlayIndex, err)
	}

	header, ok := linkHeaders[link.Attrs().EncapType]
	if !ok {
		return fmt.Errorf("the underlay interface %s has type %s, on which unencrypted packets cannot be filtered: "+
			"put the node's address on another interface, or turn encryption off", link.Attrs().Name,
			link.Attrs().EncapType)
	}

	variables := map[string]any{
		"link_header_len": header, "vxlan_port": cfg.vxlanPort(), "node_address": cfg.NodeAddress.As16(),
	}
	if cfg.Chained {
		variables["chained_cluster"] = uint8(cfg.ClusterID)
	}
	return l.load(&d.guard, _UnderlayBytes, variables)
}

// attachGuard attaches the guard to the underlay interface, and detaches it
// from any interface that a previous agent used.
func (d *Datapath) attachGuard(cfg Config) error {
	d.guarded = linkSet{
		attacher: &d.attacher, prefix: guardPrefix, egress: d.guard.ToUnderlay,
		ingress: d.guard.FromUnderlay,
	}

	if cfg.UnderlayIndex == 0 {
		return d.attacher.detachGuard()
	}

	// The node's IP may have moved from lo to an uplink that is guarded already, and tcx
	// takes a program only once.
	if slices.Contains(d.guarded.inherited(), cfg.UnderlayIndex) {
		if err := d.guarded.detach(cfg.UnderlayIndex); err != nil {
			return err
		}
	}

	return errors.Join(
		d.attacher.move(guardEgressName, cfg.UnderlayIndex, egress, d.guard.ToUnderlay),
		d.attacher.move(guardIngressName, cfg.UnderlayIndex, ingress, d.guard.FromUnderlay),
	)
}

// DetachGuard removes the programs that drop unencrypted VXLAN packets on the
// underlay, as left by an agent with this Config.PinDir.
func DetachGuard(pinDir string) error {
	a := newAttacher(filepath.Join(pinDir, "links"), AttachTCX)
	return a.detachGuard()
}

func (a *attacher) detachGuard() error {
	wires := linkSet{attacher: a, prefix: guardPrefix}
	_, err := wires.attachOnly(nil, nil)
	return errors.Join(err, a.detach(guardEgressName, egress), a.detach(guardIngressName, ingress))
}

func (cfg *Config) vxlanPort() uint16 {
	if cfg.VXLANPort == 0 {
		return defaultVXLANPort
	}
	return cfg.VXLANPort
}

// defaultVXLANPort is the port assigned in RFC 7348.
const defaultVXLANPort = ports.VXLAN
