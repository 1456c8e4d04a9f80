// Package flowexport writes flow records to rotating JSON-lines files and to an
// OTLP logs endpoint.
//
// Each destination has a bounded queue. A destination that is slow or fails
// loses records, which are counted, and delays nothing else.
package flowexport

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"causeway/internal/problem"
	"causeway/observe/flow"
)

// Config configures an [Exporter]. A destination with a zero value is disabled.
type Config struct {
	File             File
	OTLP             OTLP
	Include, Exclude []flow.Filter
	// Cluster, Node and Version describe the OTLP resource.
	Cluster, Node, Version string
	Log                    *slog.Logger
}

// Check validates the configuration without reading any file.
func (c *Config) Check() error {
	if err := c.File.check(); err != nil {
		return fmt.Errorf("flows.export.file.%w", err)
	}
	if err := c.OTLP.check(); err != nil {
		return fmt.Errorf("flows.export.otlp.%w", err)
	}
	_, err := c.matcher()
	return err
}

func (c *Config) matcher() (*flow.Matcher, error) {
	m, err := flow.Query{Include: c.Include, Exclude: c.Exclude}.Compile()
	if err != nil {
		return nil, fmt.Errorf("flows.export.include or exclude: %w", err)
	}
	return m, nil
}

// Exporter is a sink of flow records and a prometheus.Collector.
type Exporter struct {
	matcher *flow.Matcher
	queues  []*queue
	// flushTime bounds the last writes. Kubernetes gives the agent 10 s to stop.
	flushTime time.Duration
}

// New returns an Exporter. The caller must run it. A destination that cannot be
// used is a problem and not an error, because the agent must keep forwarding.
func New(cfg Config) (*Exporter, error) {
	matcher, err := cfg.matcher()
	if err != nil {
		return nil, err
	}
	e := &Exporter{matcher: matcher, flushTime: 3 * time.Second}
	if cfg.File.Path != "" {
		e.queues = append(e.queues, newQueue("file", cfg.File.Path, newFileWriter(cfg.File), cfg.Log))
	}
	if cfg.OTLP.Endpoint != "" {
		e.queues = append(e.queues, newQueue("otlp", cfg.OTLP.Endpoint, newOTLPWriter(cfg), cfg.Log))
	}
	return e, nil
}

// Add queues a record that matches the filters. It never blocks.
func (e *Exporter) Add(r *flow.Record) {
	if len(e.queues) == 0 || !e.matcher.Match(r) {
		return
	}
	for _, q := range e.queues {
		q.add(r)
	}
}

// Run exports until ctx ends, and then flushes the queues.
func (e *Exporter) Run(ctx context.Context) {
	writing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	var workers sync.WaitGroup
	for _, q := range e.queues {
		workers.Go(func() { q.run(writing, ctx.Done()) })
	}
	<-ctx.Done()
	done := make(chan struct{})
	go func() {
		workers.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(e.flushTime): // A write to a hung file system cannot be interrupted.
	}
}

// Problems describes the destinations that are failing or losing records.
func (e *Exporter) Problems() (all problem.List) {
	for _, q := range e.queues {
		all = append(all, q.problems()...)
	}
	return all
}

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("causeway_flow_export_"+name, help, labels, nil)
}

var (
	exportedDesc = desc("records_total", "Flow records exported, by exporter: `file` or `otlp`.", "exporter")
	lostDesc     = desc("lost_records_total",
		"Flow records lost because the queue was full (`queue_full`) or the destination rejected them (`rejected`).",
		"exporter", "reason")
	queuedDesc = desc("queued_records", "Flow records that wait in the export queue.", "exporter")
)

// Describe implements prometheus.Collector.
func (*Exporter) Describe(out chan<- *prometheus.Desc) {
	out <- exportedDesc
	out <- lostDesc
	out <- queuedDesc
}

// Collect implements prometheus.Collector.
func (e *Exporter) Collect(out chan<- prometheus.Metric) {
	for _, q := range e.queues {
		out <- prometheus.MustNewConstMetric(exportedDesc, prometheus.CounterValue, float64(q.exported.Load()), q.name)
		out <- prometheus.MustNewConstMetric(lostDesc, prometheus.CounterValue, float64(q.overflowed.Load()),
			q.name, "queue_full")
		out <- prometheus.MustNewConstMetric(lostDesc, prometheus.CounterValue, float64(q.rejected.Load()),
			q.name, "rejected")
		out <- prometheus.MustNewConstMetric(queuedDesc, prometheus.GaugeValue, float64(len(q.records)), q.name)
	}
}
