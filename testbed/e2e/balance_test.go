package e2e

import (
	"fmt"
	"math"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// TestLeastLatency is also bench:balance, which adds HAProxy and nginx. Its load
// needs the CPUs to itself.
func TestLeastLatency(t *testing.T) {
	testenv.Release(t, testenv.L7)
	testenv.Measures(t)
	testenv.Tools(t, "haproxy", "nginx")
	b := newBalanceBed(t)
	b.addService("least_latency", false)
	rtts := []time.Duration{80 * time.Millisecond}
	length := 8 * time.Second
	if measurePromises {
		b.addHAProxy("HAProxy leastconn", "")
		b.addHAProxy("HAProxy backup", "backup")
		b.addNginx("nginx least_conn")
		rtts = append(rtts, 10*time.Millisecond)
		length = 20 * time.Second
	} else {
		b.addService("HTTP/2, affinity", true, "service.cilium.io/affinity: local")
	}
	for _, rtt := range rtts {
		b.inject(b.bed.Delay(t.Context(), "east", "west", testbed.Distance{RTT: rtt}))
		b.slow.Store(false)
		b.failing.Store(false)
		b.offer(lightLoad, length/2) // Agents learn the RTT, and proxies open connections.
		for _, c := range balanceCases {
			b.slow.Store(c.slow)
			b.failing.Store(c.failing)
			b.judge(fmt.Sprintf("%v, %s", rtt, c.name), c, b.offer(c.load, length), length)
		}
	}
}

const lightLoad = 0.3

type balanceCase struct {
	name                    string
	load                    float64 // relative to the local capacity
	slow, failing, recovery bool
}

var balanceCases = []balanceCase{
	{name: "light load", load: lightLoad},
	{name: "overload", load: 3},
	{name: "recovery", load: lightLoad, recovery: true},
	{name: "slow pod", load: lightLoad, slow: true},
	{name: "failing pod", load: lightLoad, failing: true},
}

// judge checks our results, and compares them with the peers'. Failures count
// from the start of the case, and the other figures after its first quarter.
func (b *balanceBed) judge(name string, c balanceCase, results []offered, length time.Duration) {
	best := math.Inf(1)
	for i, u := range b.balancers {
		all := results[i]
		settled := results[i].between(length/4, length)
		b.Logf("%-18s %-18s %5.1f %% local, %5.2f %% failed, p99 %4.0f ms", name, u.name, settled.local(), all.failed(), settled.p99())
		if !u.ours {
			best = min(best, settled.p99())
			continue
		}
		// These are far from the targets, so that noise does not fail them.
		if all.failed() > 3 || (c.load < 1 && settled.local() < 60) || settled.p99() > 1000*queueTimeout.Seconds() {
			b.Errorf("%s: %s does not follow the load", name, u.name)
		}
	}
	if !measurePromises {
		return
	}
	all := results[0]
	settled := results[0].between(length/4, length)
	logTarget(b.T, name+": p99", fmt.Sprintf("at most %.0f ms", best), fmt.Sprintf("%.0f ms", settled.p99()), settled.p99() <= best)
	switch {
	case c.load > 1:
		promise(b.T, name+": failed", "at most 0.1 %", fmt.Sprintf("%.2f %%", all.failed()), all.failed() <= 0.1)
	case c.recovery:
		back := time.Duration(0)
		for back < length && all.between(back, back+2*time.Second).local() < 95 {
			back += time.Second
		}
		promise(b.T, name+": 95 % local again", "within 10s", back.String(), back <= 10*time.Second)
	case !c.slow && !c.failing:
		promise(b.T, name+": local", "at least 95 %", fmt.Sprintf("%.1f %%", settled.local()), settled.local() >= 95)
	}
}
