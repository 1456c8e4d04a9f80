// Command bench compares two datapath benchmarks in interleaved rounds, so that
// other load on the machine affects both alike. The scripts of the bench tasks
// call it from the module's root:
//
//	bench [-rounds N] [-time DURATION] [-binary FILE] COMPARISON...
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"causeway/testbed/internal/benchgate"
)

var comparisons = map[string]comparison{
	"vxlan":             throughput("Causeway", "causeway", "plain VXLAN", "plain-vxlan", rateGate(1.02, 0.95)),
	"ranges":            throughput("overlapping CIDRs", "same-ranges", "distinct CIDRs", "causeway", rateGate(0.98, 0.97)),
	"by-address":        throughput("routed by address", "by-address", "chained with pod CIDRs", "chained", rateGate(0.97, 0.95)),
	"policy":            throughput("1,000 rules", "policy", "no policy", "causeway", rateGate(0.97, 0.95)),
	"wireguard":         throughput("Causeway", "encrypted", "bare WireGuard", "bare-wireguard", rateGate(1.39, 1.6)),
	"flows":             throughput("flows on", "flows", "flows off", "no-flows", rateGate(0.99, 0.98)),
	"bigtcp-node":       bigTCP("on one node", "node", "auto", rateGate(1.49, 1.5)),
	"bigtcp-nodes":      bigTCP("across nodes", "nodes", "auto", rateGate(1.72, 1.1)),
	"bigtcp-nodes-ipv6": bigTCP("across nodes over IPv6", "nodes-ipv6", "auto", rateGate(1.7, 1.1)),
	"bigtcp-encrypted":  bigTCP("with encryption", "encrypted", "auto", rateGate(1, 0.98)),
	"bigtcp-narrow":     bigTCP("over an underlay limited to 64 KiB", "narrow", "auto", rateGate(0.95, 0.98)),
	"bigtcp-forced":     bigTCP("with encryption", "forced", "on", rateGate(0.78, 0)),
	"flows-packets": {
		title: "Millions of 64-byte UDP packets per second", scale: 1, gate: rateGate(0.975, 0.97),
		subject:  side{"flows on", "^BenchmarkFlowsPackets$", "flows"},
		baseline: side{"flows off", "^BenchmarkFlowsPackets$", "no-flows"},
	},
	"flows-connections": {
		title: "µs per TCP connection (at 1,000 per second, each added µs is 0.05 % of a core per node)", scale: 1,
		subject:  side{"flows on", "^BenchmarkFlowsConnections$", "flows"},
		baseline: side{"flows off", "^BenchmarkFlowsConnections$", "no-flows"},
	},
	"connect": {
		title: "µs per connection to an L4 Service", scale: 1e6,
		subject:  side{"1,000 L7 Services", "Connect/beside-1000-at-L7$", "sec/op"},
		baseline: side{"no L7 Service", "Connect/beside-0-at-L7$", "sec/op"},
	},
}

func rateGate(recorded, target float64) benchgate.Gate {
	return benchgate.Gate{Recorded: recorded, Target: target, Tolerance: 0.1}
}

// throughput describes a benchmark that reports both sides, each as a unit.
func throughput(subject, subjectUnit, baseline, baselineUnit string, gate benchgate.Gate) comparison {
	pattern := "^BenchmarkThroughput$/" + subjectUnit
	return comparison{
		title: "Gbit/s of one TCP stream", scale: 1, gate: gate,
		subject: side{subject, pattern, subjectUnit}, baseline: side{baseline, pattern, baselineUnit},
	}
}

// bigTCP describes a case of BenchmarkBigTCP, which compares a mode with off.
func bigTCP(where, name, mode string, gate benchgate.Gate) comparison {
	pattern := "^BenchmarkBigTCP$/^" + name + "$"
	return comparison{
		title: "Gbit/s of one TCP stream " + where, scale: 1, gate: gate,
		subject: side{"BIG TCP " + mode, pattern, "big-tcp"}, baseline: side{"off", pattern, "off"},
	}
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	rounds := flag.Int("rounds", 9, "number of rounds")
	length := flag.String("time", "4s", "duration of each measurement")
	binary := flag.String("binary", "", "test binary of ./datapath (default: build it)")
	flag.Parse()
	known := slices.Sorted(maps.Keys(comparisons))
	unknown := func(name string) bool { return !slices.Contains(known, name) }
	if flag.NArg() == 0 || slices.ContainsFunc(flag.Args(), unknown) || *rounds < 1 {
		return fmt.Errorf("name one or more of %s, and at least one round", strings.Join(known, ", "))
	}
	if *binary == "" {
		dir, err := os.MkdirTemp("", "causeway-bench")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		*binary = filepath.Join(dir, "datapath.test")
		if out, err := exec.CommandContext(ctx, "go", "test", "-vet=off", "-c", "-o", *binary, "./datapath").CombinedOutput(); err != nil {
			return fmt.Errorf("building the benchmarks: %w\n%s", err, out)
		}
	}
	var errs []error
	for _, name := range flag.Args() {
		errs = append(errs, comparisons[name].run(os.Stdout, *rounds, func(pattern string) ([]byte, error) {
			return exec.CommandContext(ctx, *binary, "-test.run=^$", "-test.bench", pattern, "-test.benchtime", *length).CombinedOutput()
		}))
	}
	return errors.Join(errs...)
}
