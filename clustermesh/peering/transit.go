package peering

import (
	"errors"
	"fmt"
	"log/slog"

	"causeway/identity"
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
	linkKeySize = 32
	maxLinkKeys = 4
	// maxStoreNames covers the local and the advertised endpoints of etcd.
	maxStoreNames = 2 * maxEndpoints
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
	if len(t.Keys) == 0 || len(t.Keys) > maxLinkKeys {
		return fmt.Errorf("there are %d link keys instead of 1 to %d", len(t.Keys), maxLinkKeys)
	}
	for _, k := range t.Keys {
		if len(k.Key) != linkKeySize {
			return fmt.Errorf("%s does not have %d bytes", k, linkKeySize)
		}
	}
	return errors.Join(checkOptionalEndpoints(t.Addresses), checkVia(t.Hub, p.Name(), ""))
}

// CheckEndpoints validates a list of host:port that is advertised to peers.
func CheckEndpoints(endpoints []string) error { return checkOptionalEndpoints(endpoints) }

func checkOptionalEndpoints(endpoints []string) error {
	if len(endpoints) == 0 {
		return nil
	}
	return checkEndpoints(endpoints)
}
