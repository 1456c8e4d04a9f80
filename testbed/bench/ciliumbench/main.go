//go:build linux

// Command ciliumbench compares Causeway with Cilium. Each of three sides is a
// Kubernetes test-bed, which it controls through the clustermesh binary. It needs
// root, and runs from the module's root.
//
// "go tool task bench:cilium" compares the datapaths within a cluster, and its
// third side is bare nodes. "go tool task bench:clustermesh" compares meshes of two
// clusters, and its third side is Causeway with encryption.
//
// A cell is one workload on one path, without or with a NetworkPolicy. Each round
// takes a short sample of every cell on all three sides back to back, in rotating
// order. Ratios are computed per round, so that slow changes in the machine's
// load cancel out.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"syscall"
	"time"
)

type options struct {
	binary, dir, cells  string
	rounds              int
	length              time.Duration
	tuned, keep, down   bool
	splitStream, native bool

	mesh    bool
	changes int
	window  time.Duration
}

func main() {
	var o options
	flag.StringVar(&o.binary, "binary", "", "clustermesh binary to measure (default: build it)")
	flag.StringVar(&o.dir, "dir", "/run/causeway/bench-cilium", "directory for the test-beds")
	flag.StringVar(&o.cells, "cells", "", "regular expression that selects cells by WORKLOAD/PATH/POLICY, such as rr/external/none, or is burst for the start of 100 pods; with -mesh, it selects among idle, propagation, rates, rollout and deaths")
	flag.IntVar(&o.rounds, "rounds", 84, "number of rounds; a multiple of 6 uses every order equally")
	flag.DurationVar(&o.length, "time", 20*time.Millisecond, "duration of each sample")
	flag.BoolVar(&o.tuned, "tuned", false, "tune both CNIs for speed, instead of comparing their defaults")
	flag.BoolVar(&o.native, "native", false, "with -tuned, use native routing instead of VXLAN in both CNIs")
	flag.BoolVar(&o.mesh, "mesh", false, "compare with ClusterMesh, across two clusters")
	flag.IntVar(&o.changes, "changes", 300, "with -mesh, the number of endpoint changes")
	flag.DurationVar(&o.window, "window", 70*time.Second, "with -mesh, how long to observe the idle meshes and each death")
	flag.BoolVar(&o.splitStream, "split-stream", false, "run a stream's sender and receiver on different CPUs")
	flag.BoolVar(&o.keep, "keep", false, "leave the test-beds up; the next run restarts only those whose binary or settings changed")
	flag.BoolVar(&o.down, "down", false, "only remove the test-beds that -keep left")
	worker := flag.String("worker", "", "internal: generate load for this side, as requested on standard input")
	flag.Parse()
	log.SetFlags(log.Ltime)

	var err error
	if *worker != "" {
		err = work(*worker, os.Stdin, os.Stdout)
	} else {
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		err = run(ctx, o)
		stop()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "ciliumbench:", err)
		os.Exit(1)
	}
}

// A comparison measures running test-beds, and prints the results.
type comparison func(context.Context, options, [sides]*bed) error

// comparison validates the options, and returns what they select.
func (o options) comparison() (comparison, error) {
	pattern, err := regexp.Compile(o.cells)
	switch {
	case err != nil:
		return nil, fmt.Errorf("-cells: %w", err)
	case o.rounds < minRounds:
		return nil, fmt.Errorf("a confidence interval needs at least %d rounds", minRounds)
	case o.length <= 0 || o.window <= 0 || o.changes <= 0:
		return nil, errors.New("-time, -window and -changes must be positive")
	case o.mesh && (o.native || o.tuned):
		return nil, errors.New("-native and -tuned do not apply between clusters")
	case o.native && !o.tuned:
		return nil, errors.New("-native needs -tuned")
	case o.mesh:
		return meshComparison(pattern)
	case o.cells == "burst":
		return compareBursts, nil
	}
	return datapathComparison(o, pattern)
}

func run(ctx context.Context, o options) (err error) {
	compare, err := o.comparison()
	switch {
	case err != nil:
		return err
	case flag.NArg() > 0:
		return fmt.Errorf("unexpected argument %q", flag.Arg(0))
	case os.Geteuid() != 0:
		return errors.New("test-beds need root")
	}
	if o.dir, err = filepath.Abs(o.dir); err != nil {
		return err
	}
	var beds [sides]*bed
	for s := range sides {
		beds[s] = &bed{side: s, mesh: o.mesh}
		beds[s].dir = filepath.Join(o.dir, beds[s].String())
	}
	if o.down {
		return removeBeds(ctx, o.dir, beds)
	}
	if o.binary == "" {
		tmp, err := os.MkdirTemp("", "causeway-bench")
		if err != nil {
			return err
		}
		defer os.RemoveAll(tmp)
		o.binary = filepath.Join(tmp, "clustermesh")
		log.Print("building clustermesh")
		if _, err := output(exec.CommandContext(ctx, "go", "build", "-o", tmp+"/", "./cmd/clustermesh", "./cmd/causeway-cni")); err != nil {
			return err
		}
	}
	if !o.keep {
		defer func() { err = errors.Join(err, removeBeds(context.WithoutCancel(ctx), o.dir, beds)) }()
	}
	if err := concurrently(beds, func(b *bed) error { return b.ensure(ctx, o) }); err != nil {
		return err
	}
	return compare(ctx, o, beds)
}

func (o options) masquerading() string {
	if o.tuned {
		return "BPF"
	}
	return "nftables"
}

// replacesKubeProxy reports whether Cilium has kube-proxy replacement, and the fast paths that need it.
func (o options) replacesKubeProxy() bool { return o.tuned || o.mesh }

func removeBeds(ctx context.Context, dir string, beds [sides]*bed) error {
	var errs []error
	for _, b := range beds {
		errs = append(errs, b.down(ctx))
	}
	_ = os.Remove(dir) // It may hold the user's files.
	return errors.Join(errs...)
}
