package testbed

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
)

// localNames has the aliases of each cluster's peers: by cluster, then by peer.
type localNames map[string]map[string]identity.Aliases

// localNames asks the first node of each cluster.
func (b *Bed) localNames(ctx context.Context, clusters ...string) (localNames, error) {
	names := localNames{}
	for _, c := range clusters {
		client := b.Client(c, nodeName(1))
		peers, err := client.Peers(ctx)
		client.Close()
		if err != nil {
			return nil, fmt.Errorf("querying the peers of %s: %w", c, err)
		}
		names[c] = map[string]identity.Aliases{}
		for _, p := range peers {
			names[c][p.Name] = p.Aliases
		}
	}
	return names, nil
}

// awaitLocalNames is localNames once all pods have aliases, where agents have
// to discover the pod CIDRs first.
func (b *Bed) awaitLocalNames(ctx context.Context, setup Setup) (localNames, error) {
	pods, err := b.Pods()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		names, err := b.localNames(ctx, setup.clusters()...)
		if err != nil || !setup.Network.PerPodAddresses() || !slices.ContainsFunc(pods, names.lack) {
			return names, err
		}
		if err := wait.SleepErr(ctx, 100*time.Millisecond); err != nil {
			return nil, fmt.Errorf("waiting for aliases of all pods, which are %v so far: %w", names, err)
		}
	}
}

// lack reports whether another cluster has no alias for a pod.
func (names localNames) lack(pod PodStatus) bool {
	for cluster, peers := range names {
		if cluster != pod.Cluster && peers[pod.Cluster].Local(pod.Address) == pod.Address {
			return true
		}
	}
	return false
}

// distinct returns the IPv4 address that a pod of a cluster would have if all
// CIDRs differed. Scenarios identify pods by it, regardless of aliases.
func (s *Setup) distinct(cluster string, pod netip.AddrPort) netip.AddrPort {
	if !s.SameRanges {
		return pod
	}
	a := pod.Addr().As4()
	a[1] = byte(slices.Index(s.clusters(), cluster) + 1)
	return netip.AddrPortFrom(netip.AddrFrom4(a), pod.Port())
}

// backendIn returns the distinct address of a backend in a cluster's BPF maps.
func (w *bedWorld) backendIn(cluster string, backend netip.AddrPort) netip.AddrPort {
	for peer, aliases := range w.names[cluster] {
		if real, ok := aliases.Real(backend.Addr()); ok {
			return w.setup.distinct(peer, netip.AddrPortFrom(real, backend.Port()))
		}
	}
	return w.setup.distinct(cluster, backend)
}
