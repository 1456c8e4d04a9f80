package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/agent/internal/pathcheck"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/wait"
)

// churnInterval is the time between changes to the targets table. Their CPU time
// is part of the result, so they are just frequent enough to cause every rescan.
const churnInterval = 400 * time.Millisecond

// node is the measured process.
type node struct {
	job
	responder *responderProcess
	datapath  *datapath.Datapath
	tables    *table.Tables

	mu       sync.Mutex
	verdicts map[identity.NodeName]pathcheck.Verdict
	// accused has every node that ever had a verdict.
	accused map[identity.NodeName]bool
}

// runNode runs a scenario and prints its result. Exiting releases its resources.
func runNode(j job) (err error) {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	n := &node{job: j, accused: map[identity.NodeName]bool{}}
	if n.responder, err = startResponder(ctx, j); err != nil {
		return fmt.Errorf("starting the responder: %w", err)
	}
	if n.datapath, err = loadDatapath(ctx, j); err != nil {
		return err
	}
	if n.tables, err = newTables(j.scenario); err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	if err := n.startChecker(ctx, group); err != nil {
		return err
	}
	if j.Traffic != "" {
		group.Go(func() error {
			if err := child(ctx, "client", j, 0).Run(); ctx.Err() == nil {
				return fmt.Errorf("the client exited: %w", err)
			}
			return nil
		})
	}
	if j.Churn {
		group.Go(func() error { return n.churn(ctx) })
	}
	group.Go(func() error {
		defer stop()
		r, err := n.measure(ctx)
		if err != nil {
			return err
		}
		return errors.Join(n.checkVerdicts(), n.checkTraffic(), json.NewEncoder(os.Stdout).Encode(r))
	})
	return group.Wait()
}

// startChecker connects a Checker to the datapath as the agent does.
func (n *node) startChecker(ctx context.Context, group *errgroup.Group) error {
	echo, err := n.datapath.OpenEcho()
	if err != nil {
		return err
	}
	activity := n.datapath.Activity()
	checker := pathcheck.New(pathcheck.Config{
		Tables: pathcheck.Tables{
			DB: n.tables.DB, Nodes: n.tables.Nodes, Targets: n.tables.Targets, HasTargetsAt: n.tables.HasTargetsAt,
		},
		Self: self.NodeName(), Log: slog.New(slog.DiscardHandler),
		File:     filepath.Join(n.Dir, "unreachable.json"),
		CanProbe: func(to *identity.Node) bool { return to.PodSide().IsValid() },
		Probe:    func(to *identity.Node, nonce uint64) error { return echo.SendPods(to.PodSide(), nonce, 0) },
		Activity: func(f func(netip.Addr, pathcheck.Activity)) error {
			return activity.Read(func(node netip.Addr, a datapath.NodeActivity) { f(node, pathcheck.Activity(a)) })
		},
		Changed: n.setVerdicts,
	})
	group.Go(func() error { return errors.Join(checker.Run(ctx), echo.Close()) })
	group.Go(func() error {
		for a := range echo.Answers() {
			checker.Answered(a.Node, a.Nonce, a.At)
		}
		return nil
	})
	return nil
}

func (n *node) setVerdicts(verdicts map[identity.NodeName]pathcheck.Verdict) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.verdicts = verdicts
	for name := range verdicts {
		n.accused[name] = true
	}
}

// churn rewrites one target after another until ctx is done.
func (n *node) churn(ctx context.Context) error {
	for i := 0; wait.Sleep(ctx, churnInterval); i++ {
		txn := n.tables.DB.WriteTxn(n.tables.Targets)
		if _, _, err := n.tables.Targets.Insert(txn, table.NewRow(target(i%n.WithBackends))); err != nil {
			txn.Abort()
			return err
		}
		txn.Commit()
	}
	return nil
}

// measure warms up, cuts nodes off halfway through that, and then measures.
func (n *node) measure(ctx context.Context) (result, error) {
	wait.Sleep(ctx, n.WarmUp/2)
	if _, err := n.responder.exchange(n.Cut); err != nil {
		return result{}, err
	}
	wait.Sleep(ctx, n.WarmUp/2)
	debug.FreeOSMemory() // Collect the setup's garbage now.

	var probes [2]int
	var usage [2]syscall.Rusage
	began := time.Now()
	for i, pause := range []time.Duration{0, n.Measure} {
		wait.Sleep(ctx, pause)
		var err error
		probes[i], err = n.responder.exchange(n.Cut)
		if err := errors.Join(ctx.Err(), err, syscall.Getrusage(syscall.RUSAGE_SELF, &usage[i])); err != nil {
			return result{}, err
		}
	}
	seconds := time.Since(began).Seconds()
	cpu := cpuTime(usage[1]) - cpuTime(usage[0])
	return result{Probes: float64(probes[1]-probes[0]) / seconds, CPU: 100 * cpu.Seconds() / seconds}, nil
}

func cpuTime(u syscall.Rusage) time.Duration { return time.Duration(u.Utime.Nano() + u.Stime.Nano()) }

// checkVerdicts fails unless the nodes that were cut off are unreachable, and no
// other node ever had a verdict.
func (n *node) checkVerdicts() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i := range n.Nodes {
		row := remoteNode(i)
		switch name := row.NodeName(); {
		case i < n.Cut && n.verdicts[name].State != identity.ProbeUnreachable:
			return fmt.Errorf("%s was cut off, but its state is %q", name, n.verdicts[name].State)
		case i >= n.Cut && n.accused[name]:
			return fmt.Errorf("%s responds, but was found unreachable", name)
		}
	}
	return nil
}

// checkTraffic fails unless the datapath has recorded the scenario's traffic.
func (n *node) checkTraffic() error {
	var got, want struct{ TCP, Other, Replied int }
	switch n.Traffic {
	case "tcp":
		want.TCP = n.Nodes
		want.Replied = n.Nodes
	case "udp":
		want.Other = n.Nodes
	}
	err := n.datapath.Activity().Read(func(_ netip.Addr, a datapath.NodeActivity) {
		got.TCP += int(min(a.SentTCP, 1))
		got.Other += int(min(a.SentOther, 1))
		got.Replied += int(min(a.Replied, 1))
	})
	if err == nil && got != want {
		err = fmt.Errorf("the datapath has recorded traffic with %+v nodes, want %+v", got, want)
	}
	return err
}
