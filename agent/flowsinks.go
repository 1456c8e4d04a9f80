package agent

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"causeway/agent/api"
	"causeway/agent/internal/flowexport"
	"causeway/agent/internal/flowmetrics"
)

func (f FlowsConfig) export() flowexport.Config {
	e := f.Export
	return flowexport.Config{
		File: flowexport.File(e.File), OTLP: flowexport.OTLP(e.OTLP), Include: e.Include, Exclude: e.Exclude,
	}
}

func (f FlowsConfig) checkSinks() error {
	if n := f.MetricSeries; n != 0 && (n < flowmetrics.MinSeries || n > flowmetrics.MaxSeries) {
		return fmt.Errorf("flows.metricSeries %d: want %d to %d", n, flowmetrics.MinSeries, flowmetrics.MaxSeries)
	}
	export := f.export()
	return export.Check()
}

// startFlowSinks starts the metrics and the export of flow records. Calling stop
// after the collector has ended flushes its last records.
func (a *agent) startFlowSinks() (stop func(), err error) {
	a.flowMetrics = prometheus.NewRegistry()
	if !a.cfg.Flows.On() {
		return func() {}, nil
	}
	cfg := a.cfg.Flows.export()
	cfg.Cluster, cfg.Node, cfg.Version, cfg.Log = a.cfg.Cluster.Name, a.cfg.Node.Name, Version, a.log
	exporter, err := flowexport.New(cfg)
	if err != nil {
		return nil, err
	}
	metrics := flowmetrics.New(cmp.Or(a.cfg.Flows.MetricSeries, flowmetrics.DefaultSeries), a.flows.node.Losses)
	a.flowMetrics.MustRegister(metrics, exporter)
	a.flows.addSink(metrics.Add)
	a.flows.addSink(exporter.Add)
	a.reconcilers.AskAs(api.ProblemFlowExport, exporter.Problems)

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { metrics.Run(ctx) })
	running.Go(func() { exporter.Run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}, nil
}

// gatherFlowMetrics omits an invalid series, which would fail the whole scrape.
func (a *agent) gatherFlowMetrics() []*dto.MetricFamily {
	families, err := a.flowMetrics.Gather()
	if err != nil {
		a.log.Debug("some flow metrics are invalid", "error", err)
	}
	return families
}
