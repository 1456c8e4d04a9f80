package links

import (
	"context"
	"errors"
	"slices"
	"time"

	"causeway/datapath"
	"causeway/identity"
)

// A search narrows down the path MTU with sweeps of sizes, and then tests the
// result. Random loss also drops the largest echo of a sweep, and a policer or a
// full queue prefers small packets. Only an MTU drops every packet of one size,
// and passes one that is a byte smaller and is sent right after it.
const (
	// minMTU is the size that every IPv4 host must accept (RFC 791). The
	// search goes no lower.
	minMTU = 576
	// sweepSteps is the approximate number of sizes probed at once. Three
	// sweeps find the exact size.
	sweepSteps = 10
	// sweepAttempts is the number of attempts at a sweep that gets no reply.
	sweepAttempts = 3
	// minSweepTimeout is the minimum timeout for a sweep.
	minSweepTimeout = 250 * time.Millisecond
	// searchRounds limits how often a search resumes after its result has failed
	// the test.
	searchRounds = 4
	// A result holds if testPasses trials deliver it and none delivers the next
	// size. If sizes make no difference, that has a probability below 2^-testPasses
	// at any loss rate, and below 10^-10 at 5% in each direction.
	testPasses = 10
	// testTrials trials are sent at once, up to testBursts times.
	testTrials = 14
	testBursts = 4
	// Instead of one packet just below minMTU, a trial has fragmentCount packets
	// of fragmentSize bytes, which add up to more.
	fragmentSize  = 128
	fragmentCount = 5
)

// errNoPattern means that large echoes are lost, but not because of their size.
var errNoPattern = errors.New("probes of different sizes are lost at random")

// mtuProber sends the bursts of a search to one node.
type mtuProber struct {
	ls     *Links
	node   identity.Node
	ends   datapath.EchoEnds // zero if fragments do not count as loss
	timing burstTiming
}

// proberFor returns a prober whose timeouts suit the RTT, and are at least floor.
func (ls *Links) proberFor(node identity.Node, floor time.Duration) mtuProber {
	return mtuProber{ls, node, ls.endsOf(node), ls.estimate(node.Cluster).timing(floor)}
}

// burst sends a burst. A search takes several round trips, during which its
// replies show that the link works.
func (p mtuProber) burst(ctx context.Context, sizes []int) burstResult {
	v := p.ls.sendBurst(ctx, p.node, p.ends, sizes, p.timing, nil)
	if l := p.ls.get(p.node.Cluster); l != nil && v.anyReply() {
		l.recordAlive()
	}
	return v
}

// delivers reports whether any of several echoes of a size is answered. The error
// is set if a small one is not answered either.
func (p mtuProber) delivers(ctx context.Context, size int) (bool, error) {
	const copies = 3
	v := p.burst(ctx, append(slices.Repeat([]int{size}, copies), 0))
	if slices.Contains(v.delivered[:copies], true) {
		return true, nil
	}
	return false, v.err
}

// search returns the largest pod packet size up to upper that reaches the node, in
// bytes, or 0 if that is below minMTU. With errNoPattern, it returns the largest
// that was delivered. Any other error means that no probe got a reply.
func (p mtuProber) search(ctx context.Context, upper int) (mtu int, err error) {
	mtu = minMTU - 1
	for range searchRounds {
		mtu, err = p.largest(ctx, mtu, upper)
		if err != nil || mtu == upper {
			return mtu, err
		}
		var holds bool
		if holds, err = p.test(ctx, mtu); err != nil {
			break
		}
		if holds && mtu < minMTU {
			return 0, nil
		}
		if holds {
			return mtu, nil
		}
		mtu++
		if mtu == upper {
			return mtu, nil
		}
		err = errNoPattern
	}
	if mtu < minMTU {
		mtu = 0
	}
	return mtu, err
}

// largest returns the largest size in (lower, upper] that is delivered, or lower.
// It probes sweeps of sizes, each between two steps of the previous one. Loss can
// make the result too small.
func (p mtuProber) largest(ctx context.Context, lower, upper int) (int, error) {
	for {
		sizes := sweepSizes(lower, upper)
		slices.Reverse(sizes)
		v := p.sweep(ctx, sizes)
		if v.err != nil {
			return 0, v.err
		}
		i := len(sizes) - 1
		for i >= 0 && !v.delivered[i] {
			i--
		}
		switch {
		case i < 0:
			return lower, nil
		case i == len(sizes)-1 || sizes[i+1]-sizes[i] == 1:
			return sizes[i], nil
		}
		lower = sizes[i]
		upper = sizes[i+1]
	}
}

// sweep repeats a burst until its smallest echo is answered, so that the
// result is evidence about sizes.
func (p mtuProber) sweep(ctx context.Context, sizes []int) (v burstResult) {
	for range sweepAttempts {
		// The extra small echo ends the offload buffer; see sendBurst.
		v = p.burst(ctx, append(slices.Clip(sizes), 0))
		if v.err == nil || ctx.Err() != nil {
			break
		}
	}
	return v
}

// sweepSizes returns about sweepSteps sizes from upper down to lower+1, including
// both.
func sweepSizes(lower, upper int) (sizes []int) {
	step := (upper - lower + sweepSteps - 1) / sweepSteps
	for size := upper; size > lower+1; size -= step {
		sizes = append(sizes, size)
	}
	return append(sizes, lower+1)
}

// test reports whether mtu is the path MTU. It returns false without an error only
// if a larger packet was delivered.
func (p mtuProber) test(ctx context.Context, mtu int) (bool, error) {
	// The larger echo goes first, so that it gets a policer's tokens first. A small
	// one then ends the offload buffer.
	const control = 2
	trial := []int{mtu + 1, 0, mtu}
	if mtu < minMTU {
		trial = append(trial[:control], slices.Repeat([]int{fragmentSize}, fragmentCount)...)
	}
	passes := 0
	for range testBursts {
		v := p.burst(ctx, slices.Repeat(trial, testTrials))
		if ctx.Err() != nil {
			return false, ctx.Err()
		}
		for delivered := range slices.Chunk(v.delivered, len(trial)) {
			if delivered[0] {
				return false, nil
			}
			if !slices.Contains(delivered[control:], false) {
				passes++
			}
		}
		if passes >= testPasses {
			return true, nil
		}
	}
	return false, errNoPattern
}

// measureAttempts is the number of attempts at full size that get no reply at all
// before Measure gives up.
const measureAttempts = 3

// Measure probes the path MTU for pod traffic to the given nodes of a cluster.
// through is the largest packet size delivered, in bytes. lost is a larger size
// that the path does not carry, or 0. An error means that no probe got a reply,
// or only small ones without any pattern. The timeout for each of the several
// round trips is extended if the RTT requires it.
func (ls *Links) Measure(
	ctx context.Context, nodes []identity.Node, timeout time.Duration,
) (through, lost int, err error) {
	full := ls.mtuTo(nodes[0])
	var p mtuProber
	for try := range measureAttempts {
		p = ls.proberFor(nodes[try%len(nodes)], timeout)
		var delivered bool
		delivered, err = p.delivers(ctx, full)
		if delivered {
			return full, 0, nil
		}
		if err == nil && try >= len(nodes)-1 {
			break
		}
	}
	if err != nil {
		return 0, minMTU, err
	}
	if l := ls.get(p.node.Cluster); l != nil {
		// Testing the monitor's result saves three round trips.
		if limit := l.snapshot().limit; limit > 0 && limit < full {
			if holds, _ := p.test(ctx, limit); holds {
				return limit, full, nil
			}
		}
	}
	through, err = p.search(ctx, full)
	switch {
	case through == 0, err != nil && !errors.Is(err, errNoPattern):
		return 0, minMTU, err
	case through < full && err == nil:
		return through, full, nil
	}
	return through, 0, nil
}
