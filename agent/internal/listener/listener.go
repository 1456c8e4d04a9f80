// Package listener runs the servers that the agent can work without, such as
// Hubble's API and the web UI.
package listener

import (
	"context"
	"net"
	"time"

	"causeway/internal/problem"
)

// retry is the pause before a listener that has failed is opened again.
const retry = 5 * time.Second

// Optional reports a failure as a problem and retries, because a port that is in
// use must not take down the node's network.
type Optional struct {
	// Setting is the configuration field that has Address. Problems name it.
	Setting, Address string
	Listen           func(address string) (net.Listener, error)
	Serve            func(context.Context, net.Listener) error

	failure problem.Failure
}

// Run listens and serves until ctx is done.
func (o *Optional) Run(ctx context.Context) {
	for {
		l, err := o.Listen(o.Address)
		if err == nil {
			o.failure.Set(nil)
			err = o.Serve(ctx, l)
		}
		if err != nil {
			o.failure.Set(err)
		}
		select {
		case <-time.After(retry):
		case <-ctx.Done():
			return
		}
	}
}

// Problems returns the current failure, if any.
func (o *Optional) Problems() problem.List {
	return o.failure.Report(func(err error) problem.Problem {
		return problem.New(problem.Listen, "%s: %v", o.Setting, err).
			Fix("change the setting, or stop the process that uses the address").
			About(problem.Object, o.Setting)
	})
}
