package testbed

import (
	"cmp"
	"context"
	"errors"
	"time"
)

const (
	// extraRoundTrips is how many RTTs a scenario's deadlines grow by at a distance:
	// two for a connection with one request, and two for a failure to be confirmed and
	// propagated.
	extraRoundTrips = 4
	// Over transit, a restarted node first needs a link: the transit process
	// starts, the other side redials, and they exchange a hello and a probe.
	linkSetup, linkRoundTrips = 500 * time.Millisecond, 2
	// retransmissions is how much longer a request may take on a lossy link. TCP
	// waits 1 s for a lost SYN, and up to 2 s for a second one.
	retransmissions = 3 * time.Second
)

// Options returns the options of a test-bed with this setup.
func (s Setup) Options() (Options, error) {
	o := Options{Clusters: s.clusters(), Nodes: s.Nodes, SameRanges: s.SameRanges, Network: s.Network, Distance: s.Distance}
	if s.Transit {
		if len(o.Clusters) < 2 {
			return o, errors.New("transit needs a scenario with at least two clusters")
		}
		o.NAT, o.NATOf, o.SameNodeAddresses = NATLoadBalancer, map[string]NAT{o.Clusters[1]: NATDialOut}, true
	}
	return o, o.validateDistance()
}

// extraTime is the time that the distance adds to each deadline.
func (s *Setup) extraTime() time.Duration {
	return extraRoundTrips * (s.Distance.RTT + s.Distance.Jitter)
}

// extraStartTime is the time that the path adds to the deadlines after a start.
func (s *Setup) extraStartTime() time.Duration {
	if !s.Transit {
		return 0
	}
	return linkSetup + linkRoundTrips*(s.Distance.RTT+s.Distance.Jitter)
}

// extraRequestTime is how much longer a request may take at the distance.
func (s *Setup) extraRequestTime() time.Duration {
	if s.Distance.Loss > 0 {
		return s.extraTime() + retransmissions
	}
	return s.extraTime()
}

func makeDelay(a arguments, s *Setup) (action, error) {
	d, err := parseDistance(a[2], a[3], a[4], a[5])
	err = cmp.Or(s.places(a[0], a[1]), err)
	// It is not a fault: distance excuses no failed request.
	return simply(false, func(r *scenarioRun, ctx context.Context) error {
		return r.world.delay(ctx, Delay{a[0], a[1], d})
	}), err
}

// parseDistance parses the arguments of the delay action. Omitted ones are empty.
func parseDistance(rtt, jitter, loss, rate string) (d Distance, err error) {
	if rtt != "0" {
		d.RTT, err = parseDuration(rtt)
	}
	if err == nil && jitter != "" {
		d.Jitter, err = parseDuration(jitter)
	}
	if err == nil && loss != "" {
		d.Loss, err = number(loss, "%")
	}
	if err == nil && rate != "" {
		err = d.Rate.Set(rate)
	}
	return d, cmp.Or(err, d.Validate())
}

func (w *bedWorld) delay(ctx context.Context, d Delay) error {
	return w.bed.Delay(ctx, d.A, d.B, d.Distance)
}
