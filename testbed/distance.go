package testbed

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/l4"
	"causeway/testbed/internal/delay"
)

const (
	// maxDelay limits the RTT and the queue.
	maxDelay = 10 * time.Second
	// The default queue lasts one RTT, the usual size of a router's buffer, but
	// is never so short that it drops TCP's initial window.
	minDefaultQueue      = 50 * time.Millisecond
	minDefaultQueueBytes = 10 * underlayMTU
)

// Distance describes a wide-area link. The zero value is no distance. Loss and
// Rate apply to each direction separately, and to wire-sized packets.
type Distance struct {
	// RTT is the added round-trip time, half of it in each direction.
	RTT time.Duration `json:"rtt"`
	// Jitter varies the RTT by up to this much either way, without reordering.
	Jitter time.Duration `json:"jitter,omitempty"`
	// Loss is the percentage of packets dropped at random.
	Loss float64 `json:"loss,omitempty"`
	// Rate limits the bandwidth. Zero is unlimited.
	Rate Bandwidth `json:"rate,omitempty"`
	// Queue is how long the tail-drop queue ahead of Rate takes to drain. The
	// default is the RTT, and at least 50 ms and ten packets. A very short queue
	// acts like a policer.
	Queue time.Duration `json:"queue,omitempty"`
	// Protocol restricts Loss and Rate to TCP or UDP. All packets are delayed.
	Protocol l4.Protocol `json:"protocol,omitempty"`
}

func (d Distance) String() string {
	text := fmt.Sprintf("RTT %v", d.RTT)
	if d.Jitter > 0 {
		text += fmt.Sprintf(", jitter %v", d.Jitter)
	}
	only := ""
	if d.Protocol != "" {
		only = string(d.Protocol) + " "
	}
	if d.Loss > 0 {
		text += fmt.Sprintf(", %sloss %g %%", only, d.Loss)
	}
	if d.Rate > 0 {
		text += fmt.Sprintf(", %srate %v", only, d.Rate)
	}
	if d.Queue > 0 {
		text += fmt.Sprintf(", queue %v", d.Queue)
	}
	return text
}

// Validate returns an error if d is out of range or inconsistent.
func (d Distance) Validate() error {
	switch {
	case d == Distance{}:
		return nil
	case d.RTT == 0:
		return errors.New("jitter, loss and a rate limit need an RTT above 0, such as 1ms")
	case d.RTT < 0 || d.RTT > maxDelay:
		return fmt.Errorf("invalid RTT of %v: must be 0 to %v", d.RTT, maxDelay)
	case d.Jitter < 0 || d.Jitter > d.RTT:
		return fmt.Errorf("invalid jitter of %v: must be 0 to the RTT, %v", d.Jitter, d.RTT)
	case !(d.Loss >= 0 && d.Loss <= 100):
		return fmt.Errorf("invalid packet loss of %g %%: must be 0 to 100", d.Loss)
	case d.Rate != 0 && (d.Rate < minBandwidth || d.Rate > maxBandwidth):
		return fmt.Errorf("invalid rate of %v: must be %v to %v", d.Rate, minBandwidth, maxBandwidth)
	case d.Queue < 0 || d.Queue > maxDelay:
		return fmt.Errorf("invalid queue of %v: must be 0 to %v", d.Queue, maxDelay)
	case d.Queue > 0 && d.Rate == 0:
		return errors.New("a queue needs a rate limit: add --rate")
	case d.Protocol != "" && d.Protocol != l4.TCP && d.Protocol != l4.UDP:
		return fmt.Errorf("invalid protocol %q: must be TCP or UDP", d.Protocol)
	case d.Protocol != "" && d.Loss == 0 && d.Rate == 0:
		return errors.New("a protocol restricts only the loss and the rate limit: add --loss or --rate")
	}
	return nil
}

// shape returns the behavior of each direction.
func (d Distance) shape() delay.Shape {
	bytesIn := func(t time.Duration) int { return int(t.Seconds() * float64(d.Rate) / 8) }
	s := delay.Shape{
		Delay: d.RTT / 2, Jitter: d.Jitter / 2, Loss: d.Loss / 100, Rate: uint64(d.Rate), Queue: bytesIn(d.Queue),
		Protocol: map[l4.Protocol]uint8{l4.TCP: unix.IPPROTO_TCP, l4.UDP: unix.IPPROTO_UDP}[d.Protocol],
	}
	if d.Queue == 0 {
		s.Queue = max(bytesIn(max(d.RTT, minDefaultQueue)), minDefaultQueueBytes)
	}
	return s
}

// Bandwidth is a rate in bits per second, counting whole IP packets.
type Bandwidth uint64

// Units of Bandwidth.
const (
	Kbit Bandwidth = 1000
	Mbit           = 1000 * Kbit
	Gbit           = 1000 * Mbit
)

const minBandwidth, maxBandwidth = Kbit, 100 * Gbit

type bandwidthUnit struct {
	name string
	size Bandwidth
}

var bandwidthUnits = []bandwidthUnit{{"Gbit", Gbit}, {"Mbit", Mbit}, {"kbit", Kbit}, {"bit", 1}}

func (b Bandwidth) String() string {
	for _, u := range bandwidthUnits {
		if b >= u.size {
			return fmt.Sprintf("%g %s/s", float64(b)/float64(u.size), u.name)
		}
	}
	return "0"
}

// Set parses a rate such as 500kbit, 1.5Mbit/s or 0, so that a Bandwidth can be
// a flag value. It rejects "mbps", which tc reads as bytes and people as bits.
func (b *Bandwidth) Set(s string) error {
	if s == "0" {
		*b = 0
		return nil
	}
	for _, u := range bandwidthUnits {
		digits, ok := strings.CutSuffix(strings.TrimSuffix(strings.ToLower(s), "/s"), strings.ToLower(u.name))
		n, err := strconv.ParseFloat(strings.TrimSpace(digits), 64)
		if bits := n * float64(u.size); ok && err == nil && bits >= float64(minBandwidth) && bits <= float64(maxBandwidth) {
			*b = Bandwidth(math.Round(bits))
			return nil
		}
	}
	return fmt.Errorf("invalid rate %q: use 1kbit to 100gbit, such as 500kbit or 10mbit", s)
}

// Type names the flag value.
func (*Bandwidth) Type() string { return "RATE" }
