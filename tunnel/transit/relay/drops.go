package relay

import "sync/atomic"

// reason is the cause of a dropped datagram or a rejected connection.
type reason int

const (
	dropMalformed reason = iota
	dropUnauthenticated
	dropReplayed
	dropUnknownNode
	dropNoPath
	dropCongested
	dropTooBig
	dropOverLimit
	dropNotRelayed
	reasons
)

var reasonNames = [reasons]string{
	"malformed", "unauthenticated", "replayed", "unknown-node", "no-path", "congested", "too-big", "over-limit",
	"not-relayed",
}

// drops counts by reason.
type drops [reasons]atomic.Uint64

func (d *drops) add(why reason, n int) { d[why].Add(uint64(n)) }

func (d *drops) status() map[string]uint64 {
	counts := make(map[string]uint64, reasons)
	for why, name := range reasonNames {
		counts[name] = d[why].Load()
	}
	return counts
}
