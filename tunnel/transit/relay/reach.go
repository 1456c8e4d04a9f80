package relay

import (
	"encoding/binary"
	"math"
	"slices"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

// reach is how well a transit node reaches one peer. It reports that to the
// nodes in every response to a probe, and when it changes.
type reach struct {
	class class
	rtt   time.Duration
	udp   quality
	// why is set if the peer is behind a hub and down. It is sent in place of the RTT.
	why detourState
}

func (r reach) better(other reach) bool {
	return r.class > other.class || (r.class == other.class && r.rtt < other.rtt)
}

const (
	// reachSize is the size of an entry: cluster ID, class and RTT.
	reachSize = 4
	rttUnit   = 100 * time.Microsecond
	// qualityFlag marks an entry with a verdict and a loss instead. It precedes
	// the peer's main entry.
	qualityFlag = 0x80
)

// encodedClasses has the classes in the order of their numbers.
var encodedClasses = []class{classDown, classTCP, classUDP, classAvoidedUDP}

func appendReach(b []byte, peer uint8, r reach) []byte {
	if r.udp != (quality{}) {
		b = binary.BigEndian.AppendUint16(append(b, peer, qualityFlag|byte(r.udp.verdict)), uint16(r.udp.loss))
	}
	b = append(b, peer, byte(slices.Index(encodedClasses, r.class)))
	if r.class == classDown {
		return binary.BigEndian.AppendUint16(b, uint16(r.why))
	}
	return binary.BigEndian.AppendUint16(b, uint16(min(r.rtt/rttUnit, math.MaxUint16)))
}

// reaches is indexed by cluster ID.
type reaches [256]reach

func parseReaches(b []byte) *reaches {
	var all reaches
	for ; len(b) >= reachSize; b = b[reachSize:] {
		r := &all[b[0]]
		value := binary.BigEndian.Uint16(b[2:])
		if b[1]&qualityFlag != 0 {
			r.udp = quality{min(avoidReason(b[1]&^qualityFlag), udpPoliced), wire.Fraction(value)}
		} else if b[1] == 0 {
			r.why = detourState(value)
		} else {
			r.class = encodedClasses[min(int(b[1]), len(encodedClasses)-1)]
			r.rtt = time.Duration(value) * rttUnit
		}
	}
	return &all
}
