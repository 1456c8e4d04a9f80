package native

import (
	"encoding/binary"
	"net/netip"

	"causeway/datapath"
	"causeway/identity"
)

type kind uint8

const (
	// On the native path:
	kindProbe kind = iota + 1
	kindProbeReply
	// Through the tunnel:
	kindHello
	kindAck     // the response to a hello, and to the last part of an announcement
	kindPods    // a part of an announcement
	kindGoodbye // the agent is stopping
)

// version identifies an announcement. Generations restart with each agent's session.
type version struct{ Session, Generation uint32 }

// header starts each message. It has datapath.NativeShort bytes, in network order.
type header struct {
	Kind kind
	// Count is the number of pods in this part of an announcement. In a hello it is
	// helloCountFor06.
	Count       uint8
	Part, Parts uint16
	// Filtered says in a hello that a flow probe fails, for IPv4 and IPv6. An ACL is
	// likely to drop the responses too.
	Filtered [2]bool
	// Nonce identifies the requester's round.
	Nonce uint64
	// Token is chosen by an announcement's receiver, and valid for one announcement.
	// A delayed one therefore cannot replace its successor. In a probe, it is
	// zero or identifies a flowProbe.
	Token uint64
	// Version is that of the announcement. In an ack, it is the one in effect.
	Version version
}

type podEntry struct {
	IP       [16]byte
	Identity uint32
}

const (
	podsPerPart = (datapath.NativeLong - datapath.NativeShort) / 20
	// maxParts is enough for a full endpoint map.
	maxParts = 128
)

type message struct {
	header
	pods []podEntry
}

func (m message) encode() []byte {
	out := make([]byte, datapath.NativeShort)
	if m.Kind == kindPods {
		out = make([]byte, datapath.NativeLong)
		m.Count = uint8(len(m.pods))
		_, _ = binary.Encode(out[datapath.NativeShort:], binary.BigEndian, m.pods) // The sizes are fixed.
	}
	_, _ = binary.Encode(out, binary.BigEndian, m.header)
	return out
}

func decode(payload []byte) (m message, ok bool) {
	n, err := binary.Decode(payload, binary.BigEndian, &m.header)
	if err != nil || m.Kind != kindPods {
		return m, err == nil
	}
	m.pods = make([]podEntry, m.Count)
	_, err = binary.Decode(payload[n:], binary.BigEndian, m.pods)
	return m, err == nil && m.Part < m.Parts && m.Parts <= maxParts
}

// Pods has the identity of each pod IP of a node.
type Pods = map[netip.Addr]identity.Number
