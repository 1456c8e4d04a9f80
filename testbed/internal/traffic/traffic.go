// Package traffic has the parts of the test-bed's server and load generator that
// the end-to-end tests also use.
package traffic

import (
	"errors"
	"math"
	"net"
	"slices"
	"time"
)

// Percentile returns the p-th percentile by nearest rank, in milliseconds to a tenth.
func Percentile(samples []time.Duration, p int) float64 {
	if len(samples) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(samples))
	rank := (len(sorted)*p + 99) / 100
	ms := sorted[rank-1].Seconds() * 1000
	return math.Round(ms*10) / 10
}

// SendBack returns every packet to its sender until packets is closed.
func SendBack(packets net.PacketConn) {
	buf := make([]byte, 1<<16)
	for {
		n, from, err := packets.ReadFrom(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err == nil {
			_, _ = packets.WriteTo(buf[:n], from) // UDP senders tolerate loss
		}
	}
}
