//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"time"

	"golang.org/x/sys/unix"
)

// measure verifies the cells' scenarios, and then runs the rounds.
func measure(ctx context.Context, o options, beds [sides]*bed, cells []cell) ([]result, error) {
	for _, b := range beds {
		defer b.stopWorkers()
	}
	routes := map[scenario][sides]route{}
	results := make([]result, len(cells))
	for i, c := range cells {
		results[i].cell = c
		if _, ok := routes[c.scenario]; ok {
			continue
		}
		verified, err := verifiedRoutes(ctx, o, beds, c.scenario)
		if err == nil && c.path == external {
			err = verifyMasquerading(verified[causeway], c.port(0), o)
		}
		if err != nil {
			return nil, fmt.Errorf("%v: %w", c.scenario, err)
		}
		routes[c.scenario] = verified
	}
	cpus, err := allowedCPUs()
	if err != nil {
		return nil, err
	}
	log.Printf("measuring %d cells for about %v", len(cells), (time.Duration((o.rounds+1)*len(cells)*int(sides)) * o.length).Round(time.Second))
	firstPort := rand.N(allowedPorts) // Kept test-beds still track the last run's connections.
	// Round 0 is a warm-up. Each cell's rounds are spread over the whole run, so
	// that a burst of other load spoils few of them.
	for n := range o.rounds + 1 {
		for i, c := range cells {
			// On one CPU, no sample includes cross-CPU wake-ups or idle time.
			clientCPU := cpus[len(cpus)-1]
			serverCPU := cpus[len(cpus)-1]
			if o.splitStream && c.workload == stream {
				serverCPU = cpus[0]
			}
			var samples round
			for _, s := range order(n) {
				samples[s], err = routes[c.scenario][s].sample(c.workload, c.port((firstPort+n)%allowedPorts), o.length, clientCPU, serverCPU)
				if err != nil {
					return nil, fmt.Errorf("%v on %v: %w", c, beds[s], errors.Join(ctx.Err(), err))
				}
			}
			if n > 0 {
				results[i].rounds = append(results[i].rounds, samples)
			}
		}
	}
	return results, nil
}

func allowedCPUs() (cpus []int, err error) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil {
		return nil, err
	}
	for cpu := 0; len(cpus) < set.Count(); cpu++ {
		if set.IsSet(cpu) {
			cpus = append(cpus, cpu)
		}
	}
	return cpus, nil
}

// verifiedRoutes returns a scenario's routes once they work as intended.
func verifiedRoutes(ctx context.Context, o options, beds [sides]*bed, sc scenario) (routes [sides]route, err error) {
	var mss [sides]int
	for s, b := range beds {
		if routes[s], err = b.route(ctx, sc); err == nil {
			mss[s], err = converge(ctx, routes[s], sc, sc.policy && !b.bare())
		}
		if err == nil && sc.path.betweenNodes() && !b.bare() {
			err = eventually(ctx, func() error { return b.verifyEncapsulation(ctx, o, routes[s], sc.port(0)) })
		}
		if err != nil {
			return routes, fmt.Errorf("%v: %w", b, err)
		}
	}
	// Only Causeway's pods leave room for WireGuard by default, and for the tunnel with native routing.
	if mss[causeway] > mss[cilium] || (mss[causeway] < mss[cilium] && o.tuned && !o.native) {
		return routes, fmt.Errorf("the MSS is %d with Causeway, but %d with Cilium", mss[causeway], mss[cilium])
	}
	return routes, nil
}

// verifyMasquerading checks that Causeway has not fallen back to nftables, which
// uses higher source ports than BPF.
func verifyMasquerading(r route, port int, o options) error {
	const firstNftablesPort = 32768
	if _, err := r.probe(port); err != nil {
		return err
	}
	peer, err := r.server.call(request{Op: opPeer})
	if err == nil && peer.Port >= firstNftablesPort == o.tuned {
		err = fmt.Errorf("the server sees source port %d, so %s did not masquerade", peer.Port, o.masquerading())
	}
	return err
}

// converge waits until an allowed port is reachable, and the denied one exactly
// if no policy is enforced. It returns the path's MSS.
func converge(ctx context.Context, r route, sc scenario, enforced bool) (mss int, err error) {
	err = eventually(ctx, func() (err error) {
		if mss, err = r.probe(sc.port(0)); err != nil {
			return err
		}
		denied, err := r.probe(sc.port(allowedPorts))
		switch {
		case err != nil || (mss > 0 && enforced == (denied == 0)):
			return err
		case mss > 0 && enforced:
			return errors.New("the NetworkPolicy is not enforced")
		}
		return errors.New("the server is unreachable")
	})
	return mss, err
}

// eventually retries a check for a minute.
func eventually(ctx context.Context, check func() error) error {
	for deadline := time.Now().Add(time.Minute); ; {
		if err := check(); err == nil || time.Now().After(deadline) {
			return err
		}
		if err := pause(ctx, 200*time.Millisecond); err != nil {
			return err
		}
	}
}

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err()
}
