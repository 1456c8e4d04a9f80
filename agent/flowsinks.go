package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"

	"causeway/agent/internal/flowexport"
	"causeway/agent/internal/flowmetrics"
	"causeway/internal/version"
	"causeway/observe/flow"
)

// flowSinksPart turns flow records into metrics, and exports them. The sinks outlive
// the tasks, so that Close flushes the collector's last records.
type flowSinksPart struct {
	cfg        Config
	log        *slog.Logger
	flowBuffer *flow.Store

	metrics  *flowmetrics.Metrics
	exporter *flowexport.Exporter
	stop     context.CancelFunc // nil if flows are off
	running  sync.WaitGroup
}

func (p *flowSinksPart) Start(ctx context.Context, r *runner) (err error) {
	if !p.cfg.Flows.On() {
		return nil
	}
	cfg := p.cfg.Flows.export()
	cfg.Cluster, cfg.Node, cfg.Version, cfg.Log = p.cfg.Cluster.Name, p.cfg.Node.Name, version.Current(), p.log
	if p.exporter, err = flowexport.New(cfg); err != nil {
		return err
	}
	p.metrics = flowmetrics.New(cmp.Or(p.cfg.Flows.MetricSeries, flowmetrics.DefaultSeries), p.flowBuffer.Losses)
	r.metrics.MustRegister(p.metrics, p.exporter)
	r.problems.Register(p.exporter.Problems)

	ctx, p.stop = context.WithCancel(context.WithoutCancel(ctx))
	p.running.Go(func() { p.metrics.Run(ctx) })
	p.running.Go(func() { p.exporter.Run(ctx) })
	return nil
}

func (p *flowSinksPart) Close() error {
	if p.stop != nil {
		p.stop()
		p.running.Wait()
	}
	return nil
}

// add gets every record of this node. Calls are serialized and delay the
// collector, so it must not block.
func (p *flowSinksPart) add(record *flow.Record) {
	p.metrics.Add(record)
	p.exporter.Add(record)
}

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
