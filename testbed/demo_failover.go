package testbed

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"time"

	"causeway/internal/wait"

	"golang.org/x/sync/errgroup"
)

const (
	// demoVictim is the cluster that is killed.
	demoVictim = "west"
	// failoverRate is in calls, and in connections, per second. Its inverse is the failover
	// time's resolution.
	failoverRate = 100
	// connectTimeout is enforced by the client's kernel, so a client that a busy machine
	// does not run in time cannot miss it.
	connectTimeout = time.Second
	// leadCalls take about a second, and failoverTrail is how long calls continue once
	// the failover is complete.
	leadCalls     = 500
	failoverTrail = time.Second
)

// DemoFailover describes the calls on one gRPC connection from east while west is
// killed. Times are in milliseconds since the kill.
type DemoFailover struct {
	// Killed is the killed cluster.
	Killed string `json:"killed"`
	// FailoverMS is when the last failed call was sent, or 0 if none failed.
	FailoverMS int64 `json:"failoverMs"`
	// RemovedMS is when the cluster's backends had left the datapath of every other node.
	RemovedMS int64 `json:"removedMs"`
	Calls     int   `json:"calls"`
	Failed    int   `json:"failed"`
	// By counts responses by the server's cluster, before and after the kill.
	By map[string]int `json:"by"`
	// L4 describes the new connections to a Service without the proxy in the same period.
	L4 DemoConnections `json:"l4"`
}

// DemoConnections summarizes connections that each carry one request.
type DemoConnections struct {
	Connects
	// Broken counts those that failed after connect(), as when the victim had accepted them.
	Broken int `json:"broken"`
	// By counts responses by the server's cluster.
	By map[string]int `json:"by"`
}

// failoverTimes are the milestones of a failover.
type failoverTimes struct {
	killed time.Time
	// removed is when no surviving node had the victim's backends.
	removed time.Time
	// recovered is when all calls on a second connection had succeeded.
	recovered time.Time
}

// killUnderTraffic kills a cluster while a gRPC connection is in use, and while new
// connections are opened to the same servers without the proxy.
func (d *demo) killUnderTraffic(ctx context.Context) (string, error) {
	plain, err := d.declare(ctx, "shop-l4", shopGlobal)
	if err != nil {
		return "", err
	}
	err = d.waitServers(ctx, plain, map[string]int{"east": demoNodes, "west": demoNodes})
	if err != nil {
		return "", err
	}

	stopCalls, err := d.startLoad(d.grpcCommand())
	if err != nil {
		return "", err
	}
	stopConnections, err := d.startLoad(loadCommand(plain, "--ack-timeout", connectTimeout.String()))
	if err != nil {
		_, stopErr := stopCalls()
		return "", errors.Join(err, stopErr)
	}

	times, err := d.failOver(ctx)
	connections, connectionsErr := stopConnections()
	calls, callsErr := stopCalls()
	if err := cmp.Or(err, connectionsErr, callsErr); err != nil {
		return "", err
	}

	f, err := times.judge(calls, connections)
	d.result.Failover = f
	detail := fmt.Sprintf("failed over in %.1f s: %d of %d gRPC calls failed, and %d of %d connect() calls",
		float64(f.FailoverMS)/1000, f.Failed, f.Calls, f.L4.Failed, f.L4.Calls)
	return detail, err
}

// startLoad runs a load command at the failover's rate until stop is called.
func (d *demo) startLoad(command []string) (stop func() (*LoadResult, error), err error) {
	var out, stderr bytes.Buffer
	command = append(command, "--rate", strconv.Itoa(failoverRate), "--duration", "1h")
	// Only stop ends the client, so that it reports its counts.
	cmd, err := d.bed.executor.startExec(context.Background(), eastClient, command, Stdio{Out: &out, Err: &stderr})
	if err != nil {
		return nil, err
	}

	return func() (*LoadResult, error) {
		_ = cmd.Process.Signal(syscall.SIGTERM) // Wait reports an earlier exit
		timer := time.AfterFunc(demoTimeout, func() { _ = cmd.Process.Kill() })
		defer timer.Stop()
		exit := cmd.Wait() // failed calls also make this an error

		result := new(LoadResult)
		err := json.Unmarshal(out.Bytes(), result)
		if err != nil {
			return nil, fmt.Errorf("the client reported no results (%w): %s",
				errors.Join(exit, err), strings.TrimSpace(stderr.String()))
		}
		return result, nil
	}, nil
}

// failOver kills the victim, and waits until calls succeed without it.
func (d *demo) failOver(ctx context.Context) (times failoverTimes, err error) {
	// A second client takes as long to start as the first, however slow the machine is.
	// When it has finished, the first has been making calls for a while.
	_, err = d.callGRPC(ctx, leadCalls)
	if err != nil {
		return times, err
	}

	// Killing waits for every process to exit, which can outlast the failover.
	limited, cancel := context.WithTimeout(ctx, demoTimeout)
	defer cancel()
	g, watching := errgroup.WithContext(limited)
	g.Go(func() (err error) {
		times.killed, err = d.bed.supervisor.killAt(ctx, Victim{Kind: kindCluster, Cluster: demoVictim})
		return err
	})
	g.Go(func() (err error) {
		times.removed, err = d.awaitRemoval(watching)
		return err
	})
	err = g.Wait()
	if err != nil {
		return times, err
	}

	err = d.awaitRecovery(ctx)
	if err != nil {
		return times, err
	}
	times.recovered = time.Now()
	return times, wait.SleepErr(ctx, failoverTrail)
}

// awaitRemoval returns the time at which east's nodes have only east's backends.
func (d *demo) awaitRemoval(ctx context.Context) (time.Time, error) {
	east := d.kernel.nodes[:demoNodes]
	for {
		missing, err := missingServers(east, d.shop, map[string]int{"east": demoNodes})
		if err != nil || missing == "" {
			return time.Now(), err
		}
		if !wait.Sleep(ctx, removalPollInterval) {
			return time.Time{}, fmt.Errorf("%s: %w", missing, ctx.Err())
		}
	}
}

// awaitRecovery waits until the proxy, which follows the datapath, fails no more calls.
func (d *demo) awaitRecovery(ctx context.Context) error {
	deadline := time.Now().Add(demoTimeout)
	for {
		calls, err := d.callGRPC(ctx, demoCalls)
		if err != nil || calls.Failed == 0 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("calls still fail after %v: %s", demoTimeout, responseCounts(calls.Errors))
		}
	}
}

// judge summarizes the calls of the connection that was open throughout, and checks
// that it used the victim and outlived it. The L4 connections must have used the victim too.
func (t failoverTimes) judge(calls, connections *LoadResult) (*DemoFailover, error) {
	lastFailure := t.killed
	for _, failure := range calls.Failures {
		if failure.Sent.After(lastFailure) {
			lastFailure = failure.Sent
		}
	}
	f := &DemoFailover{
		Killed:     demoVictim,
		FailoverMS: lastFailure.Sub(t.killed).Milliseconds(),
		RemovedMS:  t.removed.Sub(t.killed).Milliseconds(),
		Calls:      calls.Requests, Failed: calls.Failed, By: calls.By,
		L4: DemoConnections{
			Connects: connections.Connects, Broken: connections.Failed - connections.Connects.Failed, By: connections.By,
		},
	}

	switch {
	case calls.By[demoVictim] == 0:
		return f, fmt.Errorf("no call reached %s before it was killed", demoVictim)
	case connections.By[demoVictim] == 0:
		return f, fmt.Errorf("no L4 connection reached %s before it was killed", demoVictim)
	case lastFailure.After(t.recovered):
		return f, fmt.Errorf("the open connection did not fail over: %s", responseCounts(calls.Errors))
	}
	return f, nil
}
