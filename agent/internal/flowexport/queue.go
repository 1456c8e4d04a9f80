package flowexport

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/observe/flow"
)

const (
	queueLength = 8192
	batchLength = 512
	// linger is how long a batch waits for more records.
	linger = 100 * time.Millisecond
	// Failed writes are retried after a delay that doubles.
	minBackoff, maxBackoff = 100 * time.Millisecond, 5 * time.Second
	// maxThrottle limits the delay that a destination can ask for.
	maxThrottle = 5 * time.Minute
	// lossReportWindow is how long a loss stays a problem.
	lossReportWindow = time.Minute
)

// A writer is a destination. Only its queue's goroutine calls it.
type writer interface {
	// write returns how many records it has written and how many were rejected for
	// good. Together they are the start of the batch; the rest is retried.
	write(ctx context.Context, batch []*flow.Record) (written, rejected int, err error)
	close()
}

// throttledError is a failure after which the destination has asked for a delay.
type throttledError struct {
	error
	delay time.Duration
}

type queue struct {
	name, destination string
	writer            writer
	log               *slog.Logger
	records           chan *flow.Record

	exported, overflowed, rejected atomic.Uint64
	lastOverflow                   atomic.Int64 // Unix nanoseconds
	// gaveUp is when the last write left nothing to retry, or 0 if it did.
	gaveUp  atomic.Int64
	failure atomic.Pointer[error]
}

func newQueue(name, destination string, w writer, log *slog.Logger) *queue {
	return &queue{
		name: name, destination: destination, writer: w, log: log.With("destination", destination),
		records: make(chan *flow.Record, queueLength),
	}
}

func (q *queue) add(r *flow.Record) {
	select {
	case q.records <- r:
	default:
		q.overflowed.Add(1)
		q.lastOverflow.Store(time.Now().UnixNano())
	}
}

// run writes batches until stop is closed, and then flushes the queue without
// retries.
func (q *queue) run(ctx context.Context, stop <-chan struct{}) {
	defer q.writer.close()
	batch := make([]*flow.Record, 0, batchLength)
	pauses := wait.NewBackoff(minBackoff, maxBackoff)
	for q.await(&batch, stop) {
		batch = q.write(ctx, batch)
		if len(batch) == 0 {
			pauses.Reset()
		} else {
			wait.SleepUnless(stop, max(pauses.NextBackOff(), q.throttle()))
		}
	}
	for len(batch)+len(q.records) > 0 {
		batch = q.write(ctx, batch)
		if len(batch) > 0 {
			q.log.Warn("failed to export the last flow records", "lost", len(batch)+len(q.records))
			return
		}
	}
}

// throttle returns the delay that the destination asked for in the last failure.
func (q *queue) throttle() time.Duration {
	var throttled throttledError
	if err := q.failure.Load(); err != nil && errors.As(*err, &throttled) {
		return min(throttled.delay, maxThrottle)
	}
	return 0
}

// await waits until there is something to write. It returns false after stop.
func (q *queue) await(batch *[]*flow.Record, stop <-chan struct{}) bool {
	if len(*batch) == 0 {
		select {
		case r := <-q.records:
			*batch = append(*batch, r)
		case <-stop:
			return false
		}
	}
	if len(q.records) < batchLength {
		wait.SleepUnless(stop, linger)
	}
	select {
	case <-stop:
		return false
	default:
		return true
	}
}

// write fills the batch from the queue and writes it. It returns the records to
// retry.
func (q *queue) write(ctx context.Context, batch []*flow.Record) []*flow.Record {
	for len(batch) < batchLength && len(q.records) > 0 {
		batch = append(batch, <-q.records)
	}
	written, rejected, err := q.writer.write(ctx, batch)
	if written+rejected == len(batch) {
		q.gaveUp.Store(time.Now().UnixNano())
	} else {
		q.gaveUp.Store(0)
	}
	if err == nil && q.failure.Swap(nil) != nil {
		q.log.Info("flow export has recovered")
	} else if err != nil && q.failure.Swap(&err) == nil {
		q.log.Warn("failed to export flow records", "error", err)
	}
	q.exported.Add(uint64(written))
	q.rejected.Add(uint64(rejected))
	return slices.Delete(batch, 0, written+rejected)
}

func (q *queue) problems() problem.List {
	lost := q.overflowed.Load() + q.rejected.Load()
	// Without further records, no write would ever clear a rejection.
	gaveUp := q.gaveUp.Load()
	if err := q.failure.Load(); err != nil && (gaveUp == 0 || time.Since(time.Unix(0, gaveUp)).Abs() < lossReportWindow) {
		return problem.List{problem.New(problem.FlowExport,
			"flow export to %s is failing (%d records lost since the agent started): %v",
			q.destination, lost, *err).
			About(problem.Object, q.destination)}
	}
	if time.Since(time.Unix(0, q.lastOverflow.Load())).Abs() < lossReportWindow {
		return problem.List{problem.New(problem.FlowExport,
			"flow export to %s has not kept up in the last minute (%d records lost since the agent "+
				"started)", q.destination, lost).
			Fix("use a faster destination, or filter with flows.export.include").
			About(problem.Object, q.destination)}
	}
	return nil
}
