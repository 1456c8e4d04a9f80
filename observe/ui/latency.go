package ui

import (
	"context"
	"net/http"
	"slices"
	"time"

	"causeway/observe/flow"
)

// latencySample is the number of the latest requests that percentiles come from.
const latencySample = 500

// percentiles describes the latency of a sample of requests.
type percentiles struct {
	P50, P95, P99 string
	Sample        int
}

// percentiles reads records, because a graph has only the sum of latencies.
func (s *server) percentiles(r *request, service string) percentiles {
	all := observers(r.mesh.views)
	res := loadFlows(s, r, "latency "+service, func(ctx context.Context) (percentiles, error) {
		var latencies []time.Duration
		err := all.Observe(ctx, flow.Query{
			Scope: flow.Mesh, Last: latencySample, Since: time.Now().Add(-time.Minute),
			Include: []flow.Filter{{Services: []string{service}, Kinds: []flow.Kind{flow.KindRequest}}},
			Exclude: []flow.Filter{longerNames(service), itsImport(service)},
		}, func(item flow.Item) error {
			// The latency of an upgrade is the lifetime of its WebSocket.
			if r := item.Record; r != nil && r.Request != nil && r.Request.Status != http.StatusSwitchingProtocols {
				latencies = append(latencies, r.Request.Latency)
			}
			return nil
		})
		return percentilesOf(latencies), err
	})
	if res.err != nil || time.Since(res.at) > fetchTimeout {
		return percentiles{}
	}
	return res.value
}

// percentilesOf uses the nearest rank.
func percentilesOf(latencies []time.Duration) percentiles {
	if len(latencies) == 0 {
		return percentiles{}
	}
	slices.Sort(latencies)
	at := func(percent int) string { return latency(latencies[(len(latencies)*percent+99)/100-1]) }
	return percentiles{at(50), at(95), at(99), len(latencies)}
}
