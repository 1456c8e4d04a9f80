package wire

import (
	"encoding/binary"
	"math"
)

// The bodies of probes on a link, after their token.

// Counts are the totals of one direction of a link. They wrap around.
type Counts struct {
	// Frames counts all frames except padding, and Padding its bytes.
	Frames, Padding uint32
}

// PingBody is the state of a ping's sender.
type PingBody struct {
	// Relays is the number of transit nodes in its cluster.
	Relays uint8
	// Verdict is its reason to avoid UDP, or 0. Relayed is true if that is not
	// its own, so that the receiver does not pass it on.
	Verdict uint8
	Relayed bool
	// Loss is the loss behind the verdict, or else that of its own UDP traffic.
	Loss Fraction
	// Sent is what it has sent before the ping.
	Sent Counts
}

// PongBody tells a ping's sender how much had arrived before the ping.
type PongBody struct {
	// Sent is copied from the ping.
	Sent, Received Counts
	// Bytes is the pod traffic received.
	Bytes uint32
	// Gaps counts the round trips in which TCP segments arrived out of order.
	Gaps uint32
}

// Fraction is a number from 0 to 1, in units of 0.01%.
type Fraction uint16

const fractionUnits = 10_000

// FractionOf rounds a number from 0 to 1.
func FractionOf(f float64) Fraction { return Fraction(math.Round(f * fractionUnits)) }

// Float returns the number, at most 1.
func (f Fraction) Float() float64 { return float64(min(f, fractionUnits)) / fractionUnits }

// Encode returns the body's fields in order, big endian.
func Encode[B PingBody | PongBody](body B) []byte {
	b, _ := binary.Append(nil, binary.BigEndian, &body) // Both types have a fixed size.
	return b
}

// Decode is the inverse of Encode. It ignores further bytes, and reports whether
// there were enough.
func Decode[B PingBody | PongBody](b []byte) (body B, ok bool) {
	_, err := binary.Decode(b, binary.BigEndian, &body)
	return body, err == nil
}
