package flowmetrics

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"causeway/observe/flow"
)

// Limits of the number of series per metric.
const (
	MinSeries     = 64
	DefaultSeries = 1024
	MaxSeries     = 1 << 16
)

// Metrics is a sink of flow records and a prometheus.Collector.
type Metrics struct {
	losses func(where string) uint64

	mu    sync.Mutex
	table *table
}

// New returns Metrics with a limit of series per metric. losses is
// [flow.Store.Losses]. The caller must run them.
func New(limit int, losses func(where string) uint64) *Metrics {
	return &Metrics{losses: losses, table: newTable(limit)}
}

// Add counts a record. It allocates only for a new series.
func (m *Metrics) Add(r *flow.Record) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.table.count(r)
}

// Run expires idle series until ctx ends.
func (m *Metrics) Run(ctx context.Context) {
	tick := time.NewTicker(time.Minute)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			m.mu.Lock()
			m.table.sweep()
			m.mu.Unlock()
		case <-ctx.Done():
			return
		}
	}
}

// Describe sends nothing, which makes the collector unchecked.
func (*Metrics) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (m *Metrics) Collect(out chan<- prometheus.Metric) {
	for where, source := range map[string]string{
		flow.InKernel: "perf_event_ring_buffer", flow.InProxy: "observer_events_queue",
		flow.InReader: "hubble_ring_buffer",
	} {
		out <- prometheus.MustNewConstMetric(lostEvents.desc, prometheus.CounterValue, float64(m.losses(where)), source)
	}
	m.collectResults(out)
	for i := range metricCount {
		samples, overflowed := m.snapshot(i)
		out <- prometheus.MustNewConstMetric(seriesInUse.desc, prometheus.GaugeValue, float64(len(samples)),
			metrics[i].name)
		out <- prometheus.MustNewConstMetric(overflows.desc, prometheus.CounterValue, float64(overflowed),
			metrics[i].name)
		for _, s := range samples {
			out <- s.metric(i, &metrics[i])
			if i == httpRequests && s.values[2] != statusLabel(0) {
				out <- s.metric(i, &httpResponses)
			}
		}
	}
}

// A sample is a copy of a series.
type sample struct {
	*ends
	labels
	count uint64
	httpSeries
}

// snapshot copies one metric, so that a scrape holds the lock only briefly.
func (m *Metrics) snapshot(i id) (samples []sample, overflowed uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	samples = make([]sample, 0, m.table.used[i])
	for p := range m.table.all {
		for s := p.first[i]; s != nil; s = s.next {
			one := sample{ends: &p.ends, labels: s.labels, count: s.count}
			if h := s.http; h != nil {
				one.httpSeries = httpSeries{h.sum, slices.Clone(h.buckets), slices.Clone(h.exemplars)}
			}
			samples = append(samples, one)
		}
	}
	return samples, m.table.overflows[i]
}

func (s *sample) metric(i id, family *metric) prometheus.Metric {
	var m prometheus.Metric
	var err error
	if values := s.labelValues(i, family); i == httpDuration {
		cumulative := map[float64]uint64{}
		sum := uint64(0)
		for b, bound := range latencyBounds {
			sum += s.buckets[b]
			cumulative[bound] = sum
		}
		m, err = prometheus.NewConstHistogram(family.desc, s.count, s.sum, cumulative, values...)
	} else {
		m, err = prometheus.NewConstMetric(family.desc, prometheus.CounterValue, float64(s.count), values...)
	}
	if err != nil {
		return prometheus.NewInvalidMetric(family.desc, err)
	}
	var exemplars []prometheus.Exemplar
	for _, x := range s.exemplars {
		if x.trace != "" {
			exemplars = append(exemplars, prometheus.Exemplar{
				Value: x.value, Timestamp: x.time, Labels: prometheus.Labels{"traceID": x.trace},
			})
		}
	}
	if len(exemplars) == 0 {
		return m
	}
	if with, err := prometheus.NewMetricWithExemplars(m, exemplars...); err == nil {
		return with
	}
	return m
}

func (s *sample) labelValues(i id, family *metric) []string {
	values := make([]string, 0, len(s.values)+len(endLabels))
	values = append(values, joined(s.values[:family.joined]...))
	values = append(values, s.values[family.joined:]...)[:family.labels]
	switch {
	case i == ports && s.port == otherPort:
		values[1] = other
	case i == ports:
		values[1] = strconv.Itoa(int(s.port))
	}
	if !family.ends {
		return values
	}
	from := s.ends[0]
	to := s.ends[1]
	if family.reversed {
		from, to = to, from
	}
	return append(values, endName(from), from.Namespace, from.Workload, from.Cluster, endName(to), to.Namespace,
		to.Workload, to.Cluster)
}

func endName(v flow.Vertex) string {
	switch {
	case v == otherEnds[0]:
		return other
	case v.Namespace == "" && v.Workload != "":
		return "reserved:" + v.Workload
	}
	return joined(v.Namespace, v.Workload)
}

// joined joins the parts that are not empty.
func joined(parts ...string) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(parts), func(s string) bool { return s == "" }), "/")
}
