//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"causeway/testbed/internal/connload"
)

const (
	// rollouts is how often a rolling update replaces each pod.
	rollouts = 3
	// busyLimit bounds the load under a busy cause, and busyTail is how long the load outlasts it.
	busyLimit = 15 * time.Minute
	busyTail  = 5 * time.Second
)

// An outage is an event under a load from east to the Service web.
type outage struct {
	name    string
	serving []string // the nodes whose backends must be in use beforehand
	cause   func(context.Context, *bed) error
	// busy is set if the cause keeps the CPUs busy. The sides then take turns, and each load
	// lasts as long as its cause.
	busy bool
}

// measureRollout replaces web's pods in both clusters. They have no preStop hook, and
// stop listening on SIGTERM.
func measureRollout(ctx context.Context, o options, beds [sides]*bed) ([]figure, error) {
	return outage{name: "rolling update", serving: meshNodes, cause: rollOut, busy: true}.measure(ctx, o, beds)
}

func rollOut(ctx context.Context, b *bed) error {
	for range rollouts {
		err := sequence(
			b.kubectl(ctx, meshScope(east), "rollout", "restart", "deployments"),
			b.kubectl(ctx, meshScope(west), "rollout", "restart", "deployments"),
			b.awaitRollout(ctx, east),
			b.awaitRollout(ctx, west))
		if err != nil {
			return err
		}
	}
	return nil
}

// measureDeaths cuts the power of a node in west, and then of the rest of west.
func measureDeaths(ctx context.Context, o options, beds [sides]*bed) ([]figure, error) {
	for _, b := range beds { // No later run may reuse them.
		if err := os.Remove(b.fingerprintFile()); err != nil {
			return nil, err
		}
	}

	ofNode, nodeErr := death("node", workerNode, meshNodes).measure(ctx, o, beds)
	if ofNode == nil {
		return nil, nodeErr
	}
	ofCluster, clusterErr := death("cluster", west, meshNodes[:2]).measure(ctx, o, beds)
	return append(ofNode, ofCluster...), errors.Join(nodeErr, clusterErr)
}

func death(kind, victim string, serving []string) outage {
	kill := func(ctx context.Context, b *bed) error { return sequence(b.testbed(ctx, "kill", kind, victim)) }
	return outage{name: kind + " death", serving: serving, cause: kill}
}

// measure returns the figures together with an error if a connect() failed with Causeway.
func (e outage) measure(ctx context.Context, o options, beds [sides]*bed) ([]figure, error) {
	// After a death, timers decide the result and the load is light, so the sides can overlap.
	var turn sync.Mutex
	var results [sides]loadResult
	err := concurrently(beds, func(b *bed) (err error) {
		if e.busy {
			turn.Lock()
			defer turn.Unlock()
		}
		results[b.side], err = e.observe(ctx, b, o.window)
		return err
	})
	if err != nil {
		return nil, err
	}
	return e.figures(results), e.regression(results)
}

func (e outage) observe(ctx context.Context, b *bed, window time.Duration) (loadResult, error) {
	web, err := b.serviceClient(ctx, "web")
	if err != nil {
		return loadResult{}, err
	}
	if err := web.await(e.serving...); err != nil {
		return loadResult{}, err
	}

	load := request{Op: opLoad, Address: web.address, Length: 2 * time.Second}
	err = eventually(ctx, func() error {
		resp, err := web.call(load)
		if resp.Load.Failed() > 0 {
			return fmt.Errorf("before the %s: %v", e.name, resp.Load)
		}
		return err
	})
	if err != nil {
		return loadResult{}, err
	}

	load.Length = window
	if e.busy {
		load.Length = busyLimit
	}
	if err := web.send(load); err != nil {
		return loadResult{}, err
	}
	if err := e.cause(ctx, b); err != nil {
		return loadResult{}, err
	}
	if e.busy {
		time.Sleep(busyTail)
		if err := web.cmd.Process.Signal(endLoad); err != nil {
			return loadResult{}, err
		}
	}

	resp, err := web.receive(load)
	return resp.Load, err
}

func (e outage) figures(results [sides]loadResult) []figure {
	row := func(name string, of func(connload.Summary) float64) figure {
		return newFigure(e.name+", "+name, func(s side) float64 { return of(results[s].Summary) })
	}
	connects := row("failed connect()", func(s connload.Summary) float64 { return float64(s.FailedConnects) })
	requests := row("failed after connect()", func(s connload.Summary) float64 { return float64(s.FailedRequests) })
	slowest := row("slowest successful connect(), ms", func(s connload.Summary) float64 { return 1000 * s.Slowest.Seconds() })
	length := row("first to last failure, s", func(s connload.Summary) float64 { return s.Outage().Seconds() })

	for s, result := range results {
		if result.StillFailing {
			length.note += fmt.Sprintf("; %s still failed at the end", meshSides[s])
		}
	}
	attempts := row("attempts", func(s connload.Summary) float64 { return float64(s.Attempts) })
	return []figure{attempts, connects, requests, slowest, length}
}

// regression compares with zero, which a ratio to ClusterMesh cannot do.
func (e outage) regression(results [sides]loadResult) error {
	var errs []error
	for _, s := range []side{causeway, encrypted} {
		if results[s].FailedConnects > 0 {
			errs = append(errs, fmt.Errorf("%s, %s: %v", e.name, meshSides[s], results[s]))
		}
	}
	return errors.Join(errs...)
}
