package relay

import (
	"encoding/binary"
	"math"
	"time"
)

// reach is how well a transit node reaches one peer. It reports that to the
// nodes in every response to a probe, and when it changes.
type reach struct {
	class class
	rtt   time.Duration
}

const (
	// reachSize is the encoded size: cluster ID, class and RTT.
	reachSize = 4
	rttUnit   = 100 * time.Microsecond
)

func appendReach(b []byte, peer uint8, r reach) []byte {
	return binary.BigEndian.AppendUint16(append(b, peer, byte(r.class)), uint16(min(r.rtt/rttUnit, math.MaxUint16)))
}

// reaches is indexed by cluster ID.
type reaches [256]reach

func parseReaches(b []byte) *reaches {
	var all reaches
	for ; len(b) >= reachSize; b = b[reachSize:] {
		all[b[0]] = reach{min(class(b[1]), classUDP), time.Duration(binary.BigEndian.Uint16(b[2:])) * rttUnit}
	}
	return &all
}
