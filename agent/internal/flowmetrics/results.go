package flowmetrics

import (
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"causeway/lb/outcome"
	"causeway/observe/flow"
)

// succeeded is the result of a connection or request that has not failed.
const succeeded = "ok"

var (
	// failureKinds are those of connections and requests.
	failureKinds   = slices.DeleteFunc(flow.FailureKinds(), func(f outcome.Failure) bool { return f == outcome.FailureUnresolved })
	serviceResults = ownMetric("service_results_total",
		"Connections and requests to a Service, by result: `ok` or the kind of failure.", "service", "result")
)

// results counts by Service alone, so that it can afford a series for every kind of failure
// from the start. increase() misses the first value of a new series, which would be all of a
// short incident.
//
// The number of Services that it names is at most a quarter of the series limit. Only the
// first quarter of those get their series from the start.
type results struct {
	byService map[serviceName]*serviceResult
	// zeroed counts the Services that export the kinds that have not occurred.
	zeroed int
}

type serviceName struct{ namespace, name string }

type serviceResult struct {
	ok       uint64
	failures flow.Failures
	sweep    uint32
	zeroed   bool
}

// resultOf returns what a record says about its connection or request, or "" for
// nothing. Each has one result, but an established connection may break later.
func resultOf(c flow.Count) string {
	switch {
	case c.Failure != "":
		return string(c.Failure)
	case c.Connection, c.Request:
		return succeeded
	}
	return ""
}

func (t *table) addResult(s *flow.Service, result string) {
	all := &t.results
	name := serviceName{s.Namespace, s.Name.Name}
	counts := all.byService[name]
	if counts == nil && (len(all.byService) >= t.limit/4 || !valid(name.namespace, name.name)) {
		name = serviceName{name: other}
		counts = all.byService[name]
	}
	if counts == nil {
		counts = &serviceResult{zeroed: all.zeroed < t.limit/16}
		all.byService[name] = counts
		if counts.zeroed {
			all.zeroed++
		}
	}
	counts.sweep = t.sweeps
	if result == succeeded {
		counts.ok++
	} else {
		counts.failures.Add(outcome.Failure(result), 1)
	}
}

func (all *results) sweep(now uint32) {
	maps.DeleteFunc(all.byService, func(_ serviceName, counts *serviceResult) bool {
		idle := now-counts.sweep > idleSweeps
		if idle && counts.zeroed {
			all.zeroed--
		}
		return idle
	})
}

func (m *Metrics) collectResults(out chan<- prometheus.Metric) {
	m.mu.Lock()
	byService := make(map[serviceName]serviceResult, len(m.table.results.byService))
	for name, counts := range m.table.results.byService {
		byService[name] = *counts
	}
	m.mu.Unlock()
	for name, counts := range byService {
		send := func(result string, n uint64) {
			out <- prometheus.MustNewConstMetric(serviceResults.desc, prometheus.CounterValue, float64(n),
				joined(name.namespace, name.name), result)
		}
		send(succeeded, counts.ok)
		failures := maps.Collect(counts.failures.All())
		for _, kind := range failureKinds {
			if failures[kind] > 0 || counts.zeroed {
				send(string(kind), failures[kind])
			}
		}
	}
}
