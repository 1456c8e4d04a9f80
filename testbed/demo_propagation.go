package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"causeway/datapath"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/traffic"
)

const (
	// mapPollInterval is the polling interval for the BPF map, which bounds a sample's error.
	mapPollInterval = 250 * time.Microsecond
	// sampleTimeout limits one sample. Exceeding it fails the demo.
	sampleTimeout = 10 * time.Second
	// reportEvery is the number of samples between progress reports.
	reportEvery = 20

	propagationStep = "measure endpoint propagation from west to east's datapath"
)

// DemoPropagation is the latency in milliseconds from the request that adds an
// endpoint in west until its address is in east's BPF maps.
type DemoPropagation struct {
	P50     float64 `json:"p50"`
	P99     float64 `json:"p99"`
	Samples int     `json:"samples"`
}

// measurePropagation adds endpoints in west one at a time, and polls the BPF maps
// of a node in east.
func (d *demo) measurePropagation(ctx context.Context) (string, error) {
	client := d.bed.Client("west", nodeName(1))
	defer client.Close()
	east := d.kernel.nodes[0]
	samples := make([]time.Duration, 0, d.o.Samples)
	for i := range d.o.Samples {
		took, err := d.sample(ctx, client, east.maps, fmt.Sprintf("probe-%d", i+1))
		if err != nil {
			return "", fmt.Errorf("after %d samples: %w", i, err)
		}
		samples = append(samples, took)
		if len(samples)%reportEvery == 0 {
			d.report(DemoEvent{Step: propagationStep, Detail: fmt.Sprintf("%d of %d", len(samples), d.o.Samples)})
		}
	}
	p := DemoPropagation{P50: traffic.Percentile(samples, 50), P99: traffic.Percentile(samples, 99), Samples: len(samples)}
	d.result.Propagation = p
	return fmt.Sprintf("p50 %.1f ms, p99 %.1f ms of %d", p.P50, p.P99, p.Samples), nil
}

// sample measures one endpoint and then removes it.
func (d *demo) sample(ctx context.Context, client *api.Client, maps *datapath.Maps, name string) (took time.Duration, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, sampleTimeout, fmt.Errorf("%s is not in the datapath after %v", name, sampleTimeout))
	defer cancel()
	ns := d.bed.podNS("west", name)
	if err := createNS(ns); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, deleteNS(ns)) }()
	prefix, took, err := d.addAndTime(ctx, client, maps, api.EndpointRequest{
		Namespace: "default", Name: name, Labels: map[string]string{"app": "probe"}, NetNS: host.NetnsPath(ns),
	})
	if err != nil {
		return 0, err
	}
	if err := client.DeleteEndpoint(ctx, "default", name); err != nil {
		return 0, err
	}
	return took, waitUnknown(ctx, maps, prefix)
}

// addAndTime adds an endpoint, and returns its address and the time until that was
// in the map. The address can appear before the agent's response names it, so
// every new address is timestamped.
func (d *demo) addAndTime(ctx context.Context, client *api.Client, maps *datapath.Maps, req api.EndpointRequest) (netip.Prefix, time.Duration, error) {
	seen := map[netip.Prefix]time.Duration{}
	if err := note(maps, seen, 0); err != nil {
		return netip.Prefix{}, 0, err
	}
	var adding sync.WaitGroup
	defer adding.Wait()
	answer := make(chan addition, 1)
	began := time.Now()
	adding.Go(func() {
		ep, err := client.AddEndpoint(ctx, req)
		answer <- addition{ep, err}
	})
	var prefix netip.Prefix
	for {
		if err := note(maps, seen, time.Since(began)); err != nil {
			return prefix, 0, err
		}
		if took, ok := seen[prefix]; ok {
			return prefix, took, nil
		}
		select {
		case a := <-answer:
			if a.err != nil {
				return prefix, 0, a.err
			}
			prefix = netip.PrefixFrom(a.endpoint.Address, a.endpoint.Address.BitLen())
		case <-ctx.Done():
			return prefix, 0, context.Cause(ctx)
		case <-time.After(mapPollInterval):
		}
	}
}

// addition is the outcome of adding an endpoint.
type addition struct {
	endpoint *api.Endpoint
	err      error
}

// note records when each prefix in the map was first seen.
func note(maps *datapath.Maps, seen map[netip.Prefix]time.Duration, now time.Duration) error {
	entries, err := maps.ListAddresses()
	for _, e := range entries {
		if _, ok := seen[e.Prefix]; !ok {
			seen[e.Prefix] = now
		}
	}
	return err
}

// waitUnknown waits until an address is removed from the map.
func waitUnknown(ctx context.Context, maps *datapath.Maps, prefix netip.Prefix) error {
	for {
		_, known, err := maps.LookupAddress(prefix)
		if err != nil || !known {
			return err
		}
		if !wait.Sleep(ctx, mapPollInterval) {
			return fmt.Errorf("%s is still in the datapath: %w", prefix, context.Cause(ctx))
		}
	}
}
