package e2e

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
)

// A wholeCase has its fault in east from faultAt until wholeEnd.
type wholeCase struct {
	protocol, fault string
	// path replaces the usual operation. It may contain %d, for a new name with each call.
	path    string
	timeout time.Duration
	// These are as in brokenApp.
	eventEvery int32
	queues     bool
}

const (
	wholeEnd = 86 * time.Second
	// queueWork lets west serve two thirds of the requests.
	queueWork = busyInterval * 3 / 2
)

var wholeCases = []wholeCase{
	{protocol: "http", fault: stalls, timeout: 2 * time.Second},
	{protocol: "h2c", fault: stalls, path: "/u/name%d", timeout: 2 * time.Second},
	{protocol: "http", fault: stallsChunked, path: "/u/name%d/orders", timeout: 2 * time.Second},
	{protocol: "sse", fault: hangsLate, path: "/u/name%d", timeout: 2 * time.Second},
	{protocol: "http", fault: breaksLate, timeout: 30 * time.Second},
	{protocol: "h2c", fault: breaksLate, timeout: 30 * time.Second},
	{protocol: "grpc", fault: isQuiet, path: "/shop.Orders/Watch", timeout: 6 * time.Second, eventEvery: 5},
	{protocol: "grpc", fault: isQuiet, path: "/shop.Orders/Watch", timeout: 6 * time.Second},
	{protocol: "http", fault: isQuiet, path: "/events", timeout: 6 * time.Second, eventEvery: 5},
	{protocol: "http", fault: isQuiet, path: "/events/name%d", timeout: 6 * time.Second},
	{protocol: "http", fault: fails, timeout: 2 * time.Second, queues: true},
	{protocol: "h2c", fault: hangs, timeout: 2 * time.Second, queues: true},
}

func (c wholeCase) String() string {
	name := c.protocol + ", east " + c.fault
	if strings.Contains(c.path, "%d") {
		name += ", names"
	}
	if c.eventEvery > 0 {
		name += ", some events"
	}
	if c.queues {
		name += ", west queues"
	}
	return name
}

// wholeRun is a case with its Service.
type wholeRun struct {
	wholeCase
	app *brokenApp
	// usual is call without the case's path.
	call, usual appCall
	results     offered
}

// TestFailoverByWholeResponses is also part of bench:balance. All cases run at the same
// time, each with its own Service.
func TestFailoverByWholeResponses(t *testing.T) {
	testenv.Release(t, testenv.L7)
	testenv.Measures(t)
	b := newBrokenBed(t)
	b.inject(b.bed.Delay(t.Context(), "east", "west", testbed.Distance{RTT: 80 * time.Millisecond}))

	var runs []*wholeRun
	for _, c := range wholeCases {
		runs = append(runs, b.prepareWhole(c))
	}

	// The earlier calls may have predated the proxy, which would test a silent cluster that
	// it has never seen answer.
	for _, r := range runs {
		_, err := r.usual(t.Context())
		b.inject(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), wholeEnd)
	defer cancel()
	var running sync.WaitGroup
	for _, r := range runs {
		r.app.inWest.Store(0)
		r.app.broken.Store(r.fault == isQuiet)
		running.Go(func() { r.results = steadily(ctx, r.call, busyInterval, r.timeout) })
		running.Go(func() { r.app.broken.Store(wait.Sleep(ctx, faultAt-busyInterval/2)) })
	}
	running.Wait()

	status, _ := run(t, b.bed, "east/node1", "clustermesh", "status", "--verbose")
	for _, r := range runs {
		switch {
		case r.fault == isQuiet:
			b.judgeQuiet(r, status)
		case r.queues:
			b.judgeQueue(r)
		default:
			b.judgeBodies(r, status)
		}
	}
}

func (b *brokenBed) prepareWhole(c wholeCase) *wholeRun {
	app := &brokenApp{protocol: c.protocol, fault: c.fault, faulty: "east", eventEvery: c.eventEvery, queues: c.queues}
	if c.queues {
		app.work = queueWork
	}
	b.serve(app)
	call := b.caller(b.client, c.protocol, b.behindCauseway(app, preferLocal))

	var calls atomic.Int32
	return &wholeRun{wholeCase: c, app: app, usual: call, call: func(ctx context.Context) (string, error) {
		path := strings.Replace(c.path, "%d", fmt.Sprint(calls.Add(1)), 1)
		return call(context.WithValue(ctx, operationKey{}, path))
	}}
}

func (r *wholeRun) service() string { return fmt.Sprint("app", r.app.port) }

func (b *brokenBed) judgeBodies(r *wholeRun, status string) {
	moved := r.results.firstSecond(faultAt, wholeEnd, func(o offered) bool { return o.failed() == 0 })
	failed := r.results.between(faultAt+moved, wholeEnd).failed()
	b.Logf("%-50s moved after %5v, then %.2f %% failed", r, moved, failed)

	// The limits are far from the targets, so that noise does not fail them.
	if moved > min(r.timeout, lateBreak)+15*time.Second || failed > 10 {
		b.Errorf("%s: traffic does not follow the results", r)
	}
	if measurePromises {
		promise(b.T, r.String()+": failed afterward", "at most 1 %", fmt.Sprintf("%.2f %%", failed), failed <= 1)
	}

	if !strings.Contains(status, r.service()) || strings.Contains(status, r.service()+" is down") {
		b.Errorf("%s: status should report a failover of %s:\n%s", r, r.service(), status)
	}
	b.waitPrinted("east/node1", "suspect: ", "l7", "stats", "default/"+r.service())
	b.waitPrinted("east/node1", "east fails most requests", "troubleshoot", "service/default/"+r.service())
}

func (b *brokenBed) judgeQuiet(r *wholeRun, status string) {
	moved := r.app.inWest.Load()
	b.Logf("%-50s %d of %d calls moved", r, moved, len(r.results))
	if moved > 0 || strings.Contains(status, r.service()) {
		b.Errorf("%s: %s is healthy, but %d calls have moved, and status says:\n%s", r, r.service(), moved, status)
	}

	found, _ := run(b.T, b.bed, "east/node1", "clustermesh", "troubleshoot", "service/default/"+r.service())
	if !strings.Contains(found, " 0 failed") {
		b.Errorf("%s: troubleshoot finds failures:\n%s", r, found)
	}
}

func (b *brokenBed) judgeQueue(r *wholeRun) {
	used := func(from, to time.Duration) float64 {
		period := r.results.between(from, to)
		return (100 - period.failed()) * float64(len(period)) / float64((to-from)/queueWork)
	}
	overall := used(faultAt, wholeEnd)
	worst := 100.0
	for at := faultAt + 20*time.Second; at < wholeEnd; at += 10 * time.Second {
		worst = min(worst, used(at, at+10*time.Second))
	}
	b.Logf("%-50s west serves %.0f %% of what it can, and from 20 s on at least %.0f %% in any 10 s", r, overall, worst)

	if overall < 50 {
		b.Errorf("%s: traffic swings", r)
	}
	if measurePromises {
		promise(b.T, r.String()+": served", "at least 80 %", fmt.Sprintf("%.0f %%", overall), overall >= 80)
	}
}
