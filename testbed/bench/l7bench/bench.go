package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"causeway/testbed/internal/benchgate"
)

type options struct {
	rounds, conns, idle int
	routes              int // 0: no gateway
	length              time.Duration
	program, command    string
	only                string
}

// load is one kind of request.
type load struct {
	protocol, title, role, path string

	address func(proxy) string               // empty if the proxy doesn't speak it
	probe   func(address, path string) error // makes one request
	// gate is for our CPU time per request, relative to the better of haproxy and nginx.
	gate benchgate.Gate
}

// costGate allows for ratios that vary by about 0.15 between runs.
func costGate(recorded, target float64) benchgate.Gate {
	return benchgate.Gate{Recorded: recorded, Target: target, Tolerance: 0.25, LowerIsBetter: true}
}

func byHTTP1(p proxy) string { return p.http1 }
func byGRPC(p proxy) string  { return p.grpc }

func bench(ctx context.Context, o options) error {
	dir, err := os.MkdirTemp("", "causeway-l7bench.")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	loads := []load{
		{"HTTP/1.1", fmt.Sprintf("13 bytes, %d connections", o.conns), "http1-client", "/small", byHTTP1, opener(sites(0).http1).probe, costGate(0.99, 1.3)},
		{"HTTP/1.1", fmt.Sprintf("64 KiB, %d connections", o.conns), "http1-client", "/large", byHTTP1, opener(sites(0).http1).probe, costGate(0.75, 0)},
		{"HTTP/2", fmt.Sprintf("unary calls of gRPC, %d connections with %d streams each", grpcConns, grpcStreams), "grpc-client", grpcMethod, byGRPC, probeGRPC, costGate(0.42, 1.5)},
	}
	loads = slices.DeleteFunc(loads, func(l load) bool { return !strings.Contains(l.title, o.only) })
	var regressed error
	if o.rounds > 0 {
		var proxies []proxy
		var stop func()
		if proxies, stop, err = start(ctx, dir, o); err == nil {
			regressed, err = measureLoads(ctx, o, proxies, loads)
		}
		stop()
	}
	if err == nil && o.idle > 0 {
		err = measureIdle(ctx, dir, o)
	}
	return errors.Join(err, regressed)
}

// measureLoads runs each load through all proxies. regressed lists our ratios that are too high.
func measureLoads(ctx context.Context, o options, proxies []proxy, loads []load) (regressed, err error) {
	for _, l := range loads {
		able, err := speaking(l, proxies)
		if err != nil {
			return regressed, err
		}
		fmt.Printf("%s, %s\n%6s %-10s %9s %8s %8s %9s\n", l.protocol, l.title, "round", "proxy", "req/s", "p50 µs", "p99 µs", "CPU µs")
		all := map[string][]sample{}
		for round := range o.rounds {
			for i := range able {
				if ctx.Err() != nil {
					return regressed, context.Cause(ctx)
				}
				p := able[(i+round)%len(able)] // rotate the order
				s, err := measure(ctx, l, p, o)
				if err != nil {
					return regressed, fmt.Errorf("%s: %w", p.name, err)
				}
				all[p.name] = append(all[p.name], s)
				s.print(fmt.Sprint(round+1), p.name)
			}
		}
		for _, p := range able {
			median(all[p.name]).print("median", p.name)
		}
		regressed = errors.Join(regressed, compare(l, able, all))
	}
	return regressed, nil
}

// compare prints each proxy's CPU time beside the better of haproxy and nginx. It fails if ours has regressed.
// The rate is beside it, since a proxy can save time by leaving work to its client and backend.
func compare(l load, proxies []proxy, all map[string][]sample) (regressed error) {
	best := all["haproxy"]
	reference := "the better of haproxy and nginx"
	if all["nginx"] == nil {
		reference = "haproxy"
	} else if median(all["nginx"]).CPU < median(best).CPU {
		best = all["nginx"]
	}
	for _, p := range proxies {
		ratio := relative(all[p.name], best)
		fmt.Printf("%s takes %.2f of the CPU time of %s, at %.2f of its rate\n", p.name, ratio.CPU, reference, ratio.Rate)
		if p.name == "ours" {
			regressed = l.gate.Check(os.Stdout, l.protocol+", "+l.title+": CPU time relative to "+reference, ratio.CPU)
		}
	}
	if timed := all[byLatency]; timed != nil {
		ratio := relative(timed, all["ours"]).CPU
		fmt.Printf("least_latency takes %.2f of the CPU time of round_robin\n", ratio)
		regressed = errors.Join(regressed, costGate(1.04, 1.05).Check(os.Stdout, l.title+": CPU time of least_latency", ratio))
	}
	fmt.Println()
	return regressed
}

// relative returns the median ratios to a baseline. They are taken round by
// round: a virtual machine's speed may double within seconds.
func relative(samples, baseline []sample) sample {
	ratios := make([]sample, len(samples))
	for round, s := range samples {
		ratios[round] = sample{Rate: s.Rate / baseline[round].Rate, CPU: s.CPU / baseline[round].CPU}
	}
	return median(ratios)
}

// sample is one measurement; times are in microseconds.
type sample struct {
	Rate, P50, P99, CPU float64
}

func (s sample) print(round, name string) {
	fmt.Printf("%6s %-10s %9.0f %8.0f %8.0f %9.1f\n", round, name, s.Rate, s.P50, s.P99, s.CPU)
}

func median(all []sample) sample {
	of := func(field func(sample) float64) float64 {
		if len(all) == 0 {
			return 0
		}
		v := make([]float64, len(all))
		for i, s := range all {
			v[i] = field(s)
		}
		slices.Sort(v)
		return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
	}
	return sample{
		of(func(s sample) float64 { return s.Rate }), of(func(s sample) float64 { return s.P50 }),
		of(func(s sample) float64 { return s.P99 }), of(func(s sample) float64 { return s.CPU }),
	}
}
