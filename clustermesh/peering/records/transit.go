package records

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/identity"
	"causeway/internal/validate"
)

// Transit is the part of a peer's record that transit nodes need.
type Transit struct {
	// Addresses lists the peer's transit port as host:port. It is empty if the
	// peer only dials out.
	Addresses []string `json:"addresses,omitempty"`
	// Keys authenticate the links between the two clusters. The first is used,
	// and all are accepted. There are several only during a replacement.
	Keys []LinkKey `json:"keys"`
	// Transport is TransportUDP or TransportTCP if one is forced.
	Transport string `json:"transport,omitempty"`
	// Hub is the transit peer that relays between the two clusters, if any. There
	// are then no links of their own, so the other fields have no effect.
	Hub string `json:"hub,omitempty"`
}

// Transports of pod traffic between transit nodes.
const (
	TransportUDP = "udp"
	TransportTCP = "tcp"
)

// LinkKey is a secret that two clusters share.
type LinkKey struct {
	// ID is higher for a newer key.
	ID  uint64 `json:"id"`
	Key []byte `json:"key"`
}

const (
	LinkKeySize = 32
	MaxLinkKeys = 4
	// MaxStoreNames covers the local and the advertised endpoints of etcd.
	MaxStoreNames = 2 * hostport.Max
)

// String keeps the key out of messages.
func (k LinkKey) String() string { return fmt.Sprintf("link key %d", k.ID) }

// LogValue keeps the key out of logs.
func (k LinkKey) LogValue() slog.Value { return slog.StringValue(k.String()) }

// ByTransit reports whether the peer is reached through transit nodes.
func (p *Peer) ByTransit() bool { return p.Path == identity.PathTransit }

// checkPath validates the fields of a record that depend on its path.
func checkPath(p Peer) error {
	switch p.Path {
	case "", identity.PathDirect, identity.PathPublic, identity.PathTransit:
	default:
		return fmt.Errorf("path %.40q is not direct, public or transit", p.Path)
	}
	if p.Path.Indirect() && len(p.StoreNames) == 0 {
		return errors.New("storeNames is missing")
	}
	if (p.Transit != nil) != (p.ByTransit() && p.State != Left) {
		return errors.New("transit does not match the path")
	}
	t := p.Transit
	if t == nil {
		return nil
	}
	if t.Transport != "" && t.Transport != TransportUDP && t.Transport != TransportTCP {
		return fmt.Errorf("transport %.40q is not udp or tcp", t.Transport)
	}
	if len(t.Keys) == 0 || len(t.Keys) > MaxLinkKeys {
		return fmt.Errorf("there are %d link keys instead of 1 to %d", len(t.Keys), MaxLinkKeys)
	}
	for _, k := range t.Keys {
		if len(k.Key) != LinkKeySize {
			return fmt.Errorf("%s does not have %d bytes", k, LinkKeySize)
		}
	}
	return errors.Join(hostport.CheckOptional(t.Addresses), CheckVia(t.Hub, p.Name(), ""))
}

// NewLinkKey returns a key that is newer than the given ones. The low half of its
// ID is random, to order the keys of concurrent replacements.
func NewLinkKey(after []LinkKey) LinkKey {
	raw := make([]byte, LinkKeySize+4)
	_, _ = rand.Read(raw) // never fails
	var generation uint64
	for _, k := range after {
		generation = max(generation, k.ID>>32)
	}
	return LinkKey{
		ID: (generation+1)<<32 | uint64(binary.BigEndian.Uint32(raw[LinkKeySize:])), Key: raw[:LinkKeySize:LinkKeySize],
	}
}

// Hub returns the cluster through which the peer is reached, or "".
func (p *Peer) Hub() string {
	if p.Transit == nil {
		return ""
	}
	return p.Transit.Hub
}

// CheckVia validates the name of a hub, which may be empty, and its use with a path.
func CheckVia(hub, peer string, path PathChoice) error {
	switch {
	case hub == "":
		return nil
	case hub == peer:
		return fmt.Errorf("cluster %.80q cannot be its own hub: name a third cluster", hub)
	case !path.Allows(ChooseTransit):
		return fmt.Errorf("the path %.40s cannot be forced through a hub: set it on the connections with the hub", path)
	}
	if err := validate.Name("cluster", hub); err != nil {
		return fmt.Errorf("hub: %w", err)
	}
	return nil
}
