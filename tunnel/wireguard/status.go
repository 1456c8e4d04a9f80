package wireguard

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
)

// Status is a snapshot of the node's WireGuard state.
type Status struct {
	Devices []DeviceStatus
	Peers   []PeerStatus
	// Problems describes failures that block traffic, such as a port conflict or
	// a process that fails to start.
	Problems []string
	// Repairs counts repairs by kind: device, rule, route, peer, address.
	Repairs map[string]uint64
}

// DeviceStatus is the status of one slot's device.
type DeviceStatus struct {
	Slot    uint8
	Name    string
	Index   int
	Kind    string // kernel or userspace
	PID     int    // of the userspace process
	Key     identity.WireGuardKey
	Port    uint16
	Address netip.Addr // tunnel address
	MTU     int
	Made    time.Time // when the key was generated
	// DroppedReceive and DroppedTransmit are the kernel's packet drop counters. They
	// omit what WireGuard drops because its encryption or decryption queue is full.
	DroppedReceive, DroppedTransmit uint64
}

// PeerStatus is the status of a remote node's key on one slot's device.
type PeerStatus struct {
	Node      identity.NodeName
	Slot      uint8 // local slot
	Remote    uint8 // remote slot
	Key       identity.WireGuardKey
	Endpoint  netip.AddrPort // where packets go; follows the node if it roams
	Handshake time.Time      // time of the last handshake, or zero
	// Received and Transmitted bytes.
	Received, Transmitted uint64
	Keepalive             time.Duration
	Shaken                bool
	// Stalled is [WireGuard.Stalled] for this key.
	Stalled bool
}

// Status reads the current state of the devices and peers.
func (w *WireGuard) Status() (Status, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	status := Status{Repairs: maps.Clone(w.repairs)}
	for _, s := range w.inUse() {
		if s.problem != nil {
			status.Problems = append(status.Problems, s.problem.Error())
		}
		for _, what := range slices.Sorted(maps.Keys(s.repairs)) {
			if d := s.repairs[what]; d.Contested() && !d.Expired(time.Now()) {
				status.Problems = append(status.Problems,
					fmt.Sprintf("the %s of WireGuard's device %s %s", what, s.link.name, d.Advice()))
			}
		}
		status.Devices = append(status.Devices, w.deviceStatus(s))
		if s.control == nil || errors.Is(s.problem, errNoResponse) ||
			(s.problem != nil && s.link.kind == KindUserspace && s.link.process.pid() == 0) {
			continue
		}
		device, err := s.device()
		if errors.Is(err, fs.ErrNotExist) {
			status.Problems = append(status.Problems,
				fmt.Sprintf("device %s is missing and is being recreated", s.link.name))
			continue
		}
		if errors.Is(err, errNoResponse) {
			status.Problems = append(status.Problems, err.Error())
			continue
		}
		if err != nil {
			return status, fmt.Errorf("reading WireGuard device %s: %w", s.link.name, err)
		}
		status.Peers = append(status.Peers, w.peerStatus(s, device)...)
	}
	return status, nil
}

func (w *WireGuard) deviceStatus(s *slot) DeviceStatus {
	d := DeviceStatus{
		Slot: s.number, Name: s.link.name, Kind: s.link.kind, Key: s.public, Port: w.cfg.Ports[s.number],
		Address: w.cfg.Tunnel[s.number], MTU: w.cfg.MTU, Made: s.created,
	}
	if s.link.kind == KindUserspace {
		d.PID = s.link.process.pid()
	}
	link, err := w.links.LinkByName(s.link.name)
	if err != nil {
		return d
	}
	d.Index, d.MTU = link.Attrs().Index, link.Attrs().MTU
	if c := link.Attrs().Statistics; c != nil {
		d.DroppedReceive = c.RxDropped + c.RxErrors
		d.DroppedTransmit = c.TxDropped + c.TxErrors
	}
	return d
}

func (w *WireGuard) peerStatus(s *slot, device *wgtypes.Device) []PeerStatus {
	list := make([]PeerStatus, 0, len(device.Peers))
	for _, have := range device.Peers {
		key := identity.WireGuardKey(have.PublicKey)
		p := w.peers.byKey[key]
		if p == nil {
			continue // It is about to be removed.
		}
		status := PeerStatus{
			Node: p.node, Slot: s.number, Remote: p.remote, Key: key, Received: uint64(have.ReceiveBytes),
			Transmitted: uint64(have.TransmitBytes),
			Keepalive:   have.PersistentKeepaliveInterval, Shaken: w.Shaken(p.node, s.number, p.remote),
		}
		status.Stalled = p.isStalled(have.LastHandshakeTime, time.Now())
		if have.LastHandshakeTime.Unix() > 0 {
			status.Handshake = have.LastHandshakeTime
		}
		if have.Endpoint != nil {
			at := have.Endpoint.AddrPort()
			status.Endpoint = netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
		}
		list = append(list, status)
	}
	slices.SortFunc(list, func(a, b PeerStatus) int {
		return cmp.Or(compareNames(a.Node, b.Node), cmp.Compare(a.Remote, b.Remote))
	})
	return list
}
