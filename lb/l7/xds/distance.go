package xds

import (
	"time"

	cluster "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	"google.golang.org/protobuf/types/known/durationpb"

	"causeway/lb"
)

// Distances holds coarse RTTs by cluster name. They must rarely change, because
// Envoy drains a cluster's connections whenever its timeouts do.
type Distances map[string]time.Duration

// distanceStep is the smallest change of a distance.
const distanceStep = 50 * time.Millisecond

// Update adopts the RTTs that have changed substantially. Clusters that are missing
// from rtts keep their distances.
func (d Distances) Update(rtts map[string]time.Duration) {
	for name, rtt := range rtts {
		if old := d[name]; (rtt - old).Abs() > distanceStep+old/3 {
			d[name] = rtt.Round(distanceStep)
		}
	}
}

// extendTimeouts adapts the default timeouts of c to its most distant target.
func (d Distances) extendTimeouts(c *cluster.Cluster, check lb.HealthCheck, targets []lb.Target) {
	var rtt time.Duration
	for i := range targets {
		rtt = max(rtt, d[targets[i].Cluster])
	}
	c.ConnectTimeout = durationpb.New(lb.ConnectTimeout(connectTimeout, rtt))
	for _, each := range c.HealthChecks {
		each.Timeout = durationpb.New(check.TimeoutAt(rtt))
	}
}
