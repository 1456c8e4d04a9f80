//go:build linux

package main

import (
	"context"
	"fmt"
	"os/signal"
	"syscall"
	"time"

	"causeway/testbed/internal/connload"
)

const (
	// loadInterval is the time between connections during an outage.
	loadInterval = 10 * time.Millisecond
	// pollInterval is the pause between requests that wait for a new backend.
	pollInterval = time.Millisecond
)

func awaitBackend(req request) error {
	for end := time.Now().Add(req.Length); ; time.Sleep(pollInterval) {
		last := connload.Try(req.Address)
		if last.Server == req.Backend {
			return nil
		}
		if time.Now().After(end) {
			return fmt.Errorf("no response from %s within %v; the last attempt was %+v", req.Backend, req.Length, last)
		}
	}
}

// A loadResult is the outcome of a load at a fixed rate.
type loadResult struct {
	connload.Summary
	// StillFailing is set if an attempt failed in the last second.
	StillFailing bool
}

// endLoad ends a worker's load before its time.
const endLoad = syscall.SIGUSR1

func runLoad(req request) (result loadResult) {
	ctx, cancel := context.WithTimeout(context.Background(), req.Length)
	defer cancel()
	ctx, stop := signal.NotifyContext(ctx, endLoad)
	defer stop()

	ended := make(chan time.Time, 1)
	context.AfterFunc(ctx, func() { ended <- time.Now() })

	connload.Run(ctx, req.Address, loadInterval, result.Add)
	result.StillFailing = result.LastFailure.After((<-ended).Add(-time.Second))
	return result
}
