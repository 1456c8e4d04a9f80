package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// maxGatewayMiB is the target for our proxy's memory, without pages of the program's file.
const maxGatewayMiB = 60e6 / (1 << 20)

// recordedGateway has the recorded CPU ratios and memory by number of routes.
var recordedGateway = map[int]struct{ http1, http2, mib float64 }{
	1:    {http1: 0.87, http2: 1.03},
	5000: {http1: 1.08, http2: 0.89, mib: 61},
}

// benchGateway compares the proxies as HTTPS gateways, with one route and with many.
func benchGateway(ctx context.Context, o options) (regressed error) {
	if o.program == "" {
		return errors.New("-routes needs -clustermesh")
	}
	for _, o.routes = range slices.Compact([]int{1, o.routes}) {
		tooMuch, err := measureGateways(ctx, o)
		regressed = errors.Join(regressed, tooMuch, err)
		if err != nil {
			break
		}
	}
	return regressed
}

func measureGateways(ctx context.Context, o options) (regressed, err error) {
	dir, err := os.MkdirTemp("", "causeway-l7bench.")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if err := writeGatewayConfigs(dir, o.routes); err != nil {
		return nil, err
	}
	proxies, stop, err := launch(ctx, dir, []command{
		{proxy{name: "haproxy", http1: haproxyHTTP1}, []string{"haproxy", "-q", "-db", "-f", filepath.Join(dir, haproxyFile)}},
		{proxy{name: "ours", http1: oursHTTP1}, []string{o.program, "proxy", "--gateway", "--standalone", filepath.Join(dir, oursFile), "--log-level", "warn"}},
		{proxy{name: "nginx", http1: nginxHTTP1}, []string{"nginx", "-c", filepath.Join(dir, nginxFile)}},
	})
	defer stop()
	if err != nil {
		return nil, err
	}
	site := sites(o.routes)
	recorded := recordedGateway[o.routes]
	regressed, err = measureLoads(ctx, o, proxies, []load{
		{"HTTP/1.1 over TLS", fmt.Sprintf("routes: %d, %d connections", o.routes, o.conns), "http1-client", "/small", byHTTP1, opener(site.http1).probe, costGate(recorded.http1, 1)},
		{"HTTP/2 over TLS", fmt.Sprintf("routes: %d, %d connections with %d streams each", o.routes, grpcConns, grpcStreams), "http2-client", "/small", byHTTP1, opener(site.http2).probe, costGate(recorded.http2, 1)},
	})
	if err != nil {
		return regressed, err
	}
	fmt.Printf("Memory after the load, routes: %d\n%-10s %8s %10s\n", o.routes, "proxy", "own MiB", "files MiB")
	for _, p := range proxies {
		own, files, err := memory(p.pid)
		if err != nil {
			return regressed, fmt.Errorf("%s: %w", p.name, err)
		}
		fmt.Printf("%-10s %8.1f %10.1f\n", p.name, own/1024, files/1024)
		if p.name == "ours" {
			what := fmt.Sprintf("memory in MiB with %d routes", o.routes)
			regressed = errors.Join(regressed, costGate(recorded.mib, maxGatewayMiB).Check(os.Stdout, what, own/1024))
		}
	}
	fmt.Println()
	return regressed, nil
}
