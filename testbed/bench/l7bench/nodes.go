package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/testbed/bench/internal/clibed"
	"causeway/testbed/internal/benchgate"
)

// A way leads from a client pod through one proxy to a server pod on the same node.
type way struct {
	client, target string
	pid            int
}

// The names of the ways.
const (
	viaHAProxy      = "HAProxy"
	viaService      = "lb-l7"
	viaPolicyNode   = "lb-l7 beside another pod's policy"
	viaHTTPRule     = "rules.http"
	viaDNSRule      = "rules.dns"
	viaDNSForwarder = "dnsmasq"
)

// A nodeRatio compares the proxies' CPU time per request on two ways.
type nodeRatio struct {
	load, subject, baseline string
	target                  float64
}

var nodeRatios = []nodeRatio{
	{busyLoad, viaService, viaHAProxy, 1},
	{sparseLoad, viaService, viaHAProxy, 1},
	{connectLoad, viaService, viaHAProxy, 1.1},
	{busyLoad, viaHTTPRule, viaService, 1.15},
	{sparseLoad, viaHTTPRule, viaService, 1.15},
	{busyLoad, viaPolicyNode, viaService, 1.03},
	{sparseLoad, viaPolicyNode, viaService, 1.03},
	{connectLoad, viaPolicyNode, viaService, 1.03},
	{queryLoad, viaDNSRule, viaDNSForwarder, 2},
}

// nodeBench has three nodes: without a policy, with one for another pod, and with L7 rules.
type nodeBench struct {
	*clibed.Bed
	options
	self string
	ways map[string]way
}

func benchNodes(ctx context.Context, o options) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	return clibed.Run(ctx, o.program, "l7", []string{"--clusters=east", "--nodes=3"}, func(bed *clibed.Bed) error {
		n := &nodeBench{Bed: bed, options: o, self: self, ways: map[string]way{}}
		if err := n.setUp(ctx); err != nil {
			return err
		}

		fmt.Println("| Load | CPU time of | Relative to | µs per request | Ratio | Target |\n|---|---|---|---|---|---|")
		var errs []error
		for _, load := range []string{busyLoad, sparseLoad, connectLoad, queryLoad} {
			if strings.Contains(load, o.only) {
				errs = append(errs, n.compare(ctx, load))
			}
		}
		return errors.Join(errs...)
	})
}

// compare measures a load's ways in interleaved rounds, and prints the medians.
func (n *nodeBench) compare(ctx context.Context, load string) error {
	ratios := slices.DeleteFunc(slices.Clone(nodeRatios), func(r nodeRatio) bool { return r.load != load })
	var names []string
	for _, r := range ratios {
		names = append(names, r.subject, r.baseline)
	}
	slices.Sort(names)
	names = slices.Compact(names)

	costs := map[string][]float64{}
	for round := range n.rounds {
		for i := range names {
			name := names[(i+round)%len(names)]
			cost, err := n.cost(ctx, load, n.ways[name], n.length)
			if err != nil {
				return fmt.Errorf("%s, %s: %w", load, name, err)
			}
			costs[name] = append(costs[name], cost)
		}
	}

	middle := func(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
	for _, r := range ratios {
		var paired []float64
		for round, cost := range costs[r.subject] {
			paired = append(paired, cost/costs[r.baseline][round])
		}
		verdict := "met"
		if !(benchgate.Gate{Target: r.target, LowerIsBetter: true}).Met(middle(paired)) {
			verdict = "**missed**"
		}
		fmt.Printf("| %s | %s | %s | %.1f / %.1f | %.2f | %.2f %s |\n", load, r.subject, r.baseline,
			middle(costs[r.subject]), middle(costs[r.baseline]), middle(paired), r.target, verdict)
	}
	return nil
}

// cost returns the proxy's CPU time per request in µs.
func (n *nodeBench) cost(ctx context.Context, load string, w way, length time.Duration) (float64, error) {
	out, err := clibed.Output(n.Testbed(ctx, "exec", "east/pod:"+w.client, "--", "taskset", "-c", "1", n.self,
		"-role", load, "-target", w.target, "-pid", strconv.Itoa(w.pid), "-time", length.String()))
	if err != nil {
		return 0, err
	}
	after, err := cpu(w.pid)
	if err != nil {
		return 0, err
	}

	var r result
	if err := json.Unmarshal([]byte(out), &r); err != nil {
		return 0, fmt.Errorf("the client printed %q: %w", out, err)
	}
	return float64(after-r.CPU) / 1000 / float64(r.Requests), nil
}
