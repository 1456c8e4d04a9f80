package identity

import (
	"hash/crc32"
	"net/netip"
	"time"

	"causeway/internal/codec"
)

// Departure states that a pod no longer has an IP.
type Departure struct {
	IP netip.Addr `json:"ip"`
	// Pod is a checksum of "namespace/name", which keeps a node's list small. It is the CRC-32.
	Pod uint32 `json:"pod"`
}

// DepartureOf returns the departure of the pod "namespace/name" from an IP.
func DepartureOf(endpoint string, ip netip.Addr) Departure {
	return Departure{IP: ip, Pod: crc32.ChecksumIEEE([]byte(endpoint))}
}

// NodeMarker is the value at a node's SyncedKey.
type NodeMarker struct {
	Heartbeat
	// Departed lists the former pods that EndpointSlices may still name. Only a node in chained
	// mode has it, because a pod without an address entry may be running there. Peers do not
	// need it. It has at most 512 entries.
	Departed []Departure `json:"departed,omitempty"`
}

// EncodeNodeMarker returns the stored form of m.
func EncodeNodeMarker(m NodeMarker) []byte {
	m.At = m.At.UTC()
	return encode(m)
}

// DecodeNodeMarker returns what it can read of a marker, whose presence alone has
// a meaning.
func DecodeNodeMarker(value []byte) (m NodeMarker) {
	_ = codec.Unmarshal(value, &m)

	// With an offset, a valid time can be in a year that cannot be encoded in UTC.
	if year := m.At.UTC().Year(); year < 0 || year > 9999 {
		m.At = time.Time{}
	}
	return m
}
