package e2e

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
)

const (
	eastThenWest = `causeway.io/failover: "east,west"`
	preferLocal  = "service.cilium.io/affinity: local"
	leastLatency = "service.cilium.io/lb-l7-algorithm: least_latency"
)

type brokenCase struct {
	protocol, fault, faulty string
	annotations             []string
	// interval is the time between requests, and work the backends' own time.
	interval, work time.Duration
}

// The times of TestFailoverByResults. A quiet case has its fault until the end.
const (
	busyInterval, quietInterval = time.Second / 15, 3 * time.Second
	faultAt, repairAt, endAt    = 6 * time.Second, 56 * time.Second, 96 * time.Second
)

var brokenCases = []brokenCase{
	{"http", fails, "east", []string{eastThenWest}, busyInterval, 0},
	{"http", unavailable, "east", []string{preferLocal}, busyInterval, 0},
	{"http", hangs, "east", []string{preferLocal, "service.cilium.io/lb-l7-algorithm: least_request"}, busyInterval, 0},
	{"grpc", fails, "east", []string{preferLocal}, busyInterval, 0},
	{"grpc", hangs, "east", []string{eastThenWest}, busyInterval, 0},
	{"sse", hangsLate, "east", []string{eastThenWest}, busyInterval, 20 * time.Millisecond},
	{"grpc", failsLate, "west", []string{leastLatency}, busyInterval, 400 * time.Millisecond},
	{"sse", overloaded, "east", []string{leastLatency}, time.Second / 10, 0},
	{"http", fails, "east", []string{leastLatency}, quietInterval, 0},
	{"http", hangs, "east", []string{eastThenWest}, quietInterval, 0},
}

func (c brokenCase) String() string {
	name := fmt.Sprintf("%s, %s %s", c.protocol, c.faulty, c.fault)
	if c.interval == quietInterval {
		name += ", quiet"
	}
	return name
}

// TestFailoverByResults is also part of bench:balance, which adds HAProxy and nginx. All
// cases and balancers run at the same time, each with its own port of the backends.
func TestFailoverByResults(t *testing.T) {
	testenv.Release(t, testenv.L7)
	testenv.Measures(t)
	testenv.Tools(t, "haproxy", "nginx")
	b := newBrokenBed(t)
	b.inject(b.bed.Delay(t.Context(), "east", "west", testbed.Distance{RTT: 80 * time.Millisecond}))

	type run struct {
		brokenCase
		balancer string
		app      *brokenApp
		call     appCall
		results  offered
	}
	var runs []*run
	for _, c := range brokenCases {
		add := func(balancer string, front func(*brokenApp) string) {
			app := &brokenApp{protocol: c.protocol, fault: c.fault, faulty: c.faulty, work: c.work}
			b.serve(app)
			runs = append(runs, &run{brokenCase: c, balancer: balancer, app: app, call: b.caller(b.client, c.protocol, front(app))})
		}
		add("Causeway", func(app *brokenApp) string { return b.behindCauseway(app, c.annotations...) })
		if measurePromises {
			add("HAProxy", b.behindHAProxy)
			add("nginx", b.behindNginx)
		}
	}

	ctx, cancel := context.WithTimeout(t.Context(), endAt)
	defer cancel()
	var running sync.WaitGroup
	for _, r := range runs {
		timeout := 2 * time.Second
		if r.fault == overloaded {
			timeout = 5 * time.Second
		}
		running.Go(func() { r.results = steadily(ctx, r.call, r.interval, timeout) })
		running.Go(func() {
			wait.Sleep(ctx, faultAt-r.interval/2)
			r.app.broken.Store(true)
			if r.interval != quietInterval && wait.Sleep(ctx, repairAt-faultAt) {
				r.app.broken.Store(false)
			}
		})
	}
	running.Wait()

	for _, r := range runs {
		b.judgeCase(r.brokenCase, r.balancer, r.results)
	}
}

func (b *brokenBed) judgeCase(c brokenCase, balancer string, results offered) {
	ours := balancer == "Causeway"
	if c.interval == quietInterval {
		during := results.between(faultAt, endAt)
		failed := int(during.failed()/100*float64(len(during)) + 0.5)
		b.Logf("%-28s %-8s %d of %d failed", c, balancer, failed, len(during))
		if ours && failed > 5 {
			b.Errorf("%s: want at most 5 failures", c)
		}
		return
	}

	moved := results.firstSecond(faultAt, repairAt, func(o offered) bool { return o.failed() == 0 })
	failed := results.between(faultAt+3*time.Second, repairAt).failed()
	back := results.firstSecond(repairAt, endAt, func(o offered) bool { return o.local() == 100 })
	b.Logf("%-28s %-8s moved after %5v, then %6.2f %% failed, back after %5v", c, balancer, moved, failed, back)

	switch {
	case !ours:
	case failed > 10 || back > 38*time.Second: // These are far from the targets, so that noise does not fail them.
		b.Errorf("%s: traffic does not follow the results", c)
	case measurePromises:
		promise(b.T, c.String()+": moved", "within 3s", moved.String(), moved <= 3*time.Second)
		promise(b.T, c.String()+": failed afterward", "at most 1 %", fmt.Sprintf("%.2f %%", failed), failed <= 1)
		promise(b.T, c.String()+": back", "within 30s", back.String(), back <= 30*time.Second)
	}
}

// firstSecond returns how long after a time the requests of a whole second are good.
func (o offered) firstSecond(from, to time.Duration, good func(offered) bool) time.Duration {
	for at := from; at+time.Second < to; at += 100 * time.Millisecond {
		if good(o.between(at, at+time.Second)) {
			return at - from
		}
	}
	return to - from
}

// TestOperatorSeesWhyTrafficMoves reads what the commands say about a failing cluster.
func TestOperatorSeesWhyTrafficMoves(t *testing.T) {
	testenv.Release(t, testenv.L7)
	b := newBrokenBed(t)

	for _, c := range []struct {
		annotations    []string
		list, findings string
	}{
		{[]string{eastThenWest}, "west (failover: east fails most requests)", "so they have moved to west"},
		{
			[]string{eastThenWest, `causeway.io/failover-strict: "true"`},
			"100% east (first in the failover order; east fails most requests, but causeway.io/failover-strict",
			"they stay there because of causeway.io/failover-strict",
		},
	} {
		app := &brokenApp{protocol: "http", fault: fails, faulty: "east"}
		b.serve(app)
		call := b.caller(b.client, "http", b.behindCauseway(app, c.annotations...))
		name := fmt.Sprint("app", app.port)
		app.broken.Store(true)

		ctx, cancel := context.WithCancel(t.Context())
		var traffic sync.WaitGroup
		traffic.Go(func() { steadily(ctx, call, busyInterval, mayTake) })

		b.waitPrinted("east/node1", c.list, "service", "list", name)
		b.waitPrinted("east/node1", "suspect: failing", "l7", "stats", "default/"+name)
		b.waitPrinted("east/node1", name+":80/TCP: east fails most requests", "status", "--verbose")
		b.waitPrinted("east/node1", c.list, "troubleshoot", "service/default/"+name)
		// This node has no client, so it knows only the flows.
		b.waitPrinted("east/node2", c.findings, "troubleshoot", "service/default/"+name)
		cancel()
		traffic.Wait()
	}

	manifest := `{apiVersion: v1, kind: Service, metadata: {name: typo, annotations: {` + global + `,
  causeway.io/clusters: "eats=99,west=1", causeway.io/l7-health: tcp}}, spec: {selector: {app: db}, ports: [{port: 9001}]}}`
	out := b.command("east/node1", "sh", "-c", `printf %s "$0" | clustermesh service apply -f - 2>&1`, manifest)
	for _, warning := range []string{"names eats, which matches no cluster", "l7-health has no effect"} {
		if !strings.Contains(out, warning) {
			t.Errorf("apply does not warn that it %s:\n%s", warning, out)
		}
		b.waitPrinted("east/node2", warning, "troubleshoot", "service/default/typo")
	}
	b.waitPrinted("east/node1", "eats=99,west=1", "service", "list", "typo")
}

// A disconnect leaves no request waiting for a peer that will never respond.
func TestDisconnectEndsRequests(t *testing.T) {
	testenv.Release(t, testenv.L7)
	b := newBrokenBed(t)

	var calls []appCall
	var apps []*brokenApp
	for _, protocol := range []string{"http", "sse", "grpc", "L4"} {
		app := &brokenApp{protocol: protocol, fault: hangs, faulty: "west"}
		if protocol == "sse" {
			app.fault = hangsLate
		}
		b.serve(app)

		const remote = "service.cilium.io/affinity: remote"
		var address string
		if protocol == "L4" {
			address = b.declarePorts("l4", fmt.Sprintf("{port: 80, targetPort: %d}", app.port), remote)[0].String()
			b.waitPrinted("east/node1", "100% west", "service", "list", "l4")
		} else {
			address = b.behindCauseway(app, remote)
		}
		calls = append(calls, b.caller(b.client, protocol, address))
		apps = append(apps, app)
	}

	// Without resets, the first of them would end after 35 s.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var requests sync.WaitGroup
	for i, call := range calls {
		apps[i].broken.Store(true)
		requests.Go(func() {
			if cluster, err := call(ctx); err == nil || ctx.Err() != nil {
				t.Errorf("%s: the request ended with %q, %v", apps[i].protocol, cluster, err)
			}
		})
		testenv.Eventually(t, "west has the request", func() bool { return apps[i].hanging.Load() > 0 })
	}

	b.command("east/node1", "clustermesh", "disconnect", "west")
	defer time.AfterFunc(8*time.Second, cancel).Stop()
	requests.Wait()
}
