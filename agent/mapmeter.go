package agent

import (
	"context"
	"log/slog"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/api"
)

// meterInterval is how soon the heaviest pod is known after a loss. The meter
// counts far less often otherwise.
const meterInterval = 5 * time.Second

// mapMeterPart reports the connection tables, the BPF maps of a fixed size, and
// the datapath's other counters of losses.
type mapMeterPart struct {
	noClose
	log    *slog.Logger
	tables *table.Tables
	bpf    *datapath.Datapath
}

func (p *mapMeterPart) Start(_ context.Context, r *runner) error {
	meter := p.bpf.NewMeter(p.pods)
	r.ReportResources(func() (all []api.ResourceUsage) {
		for _, u := range append(p.bpf.Connections(), meter.Read()...) {
			all = append(all, api.ResourceUsage{
				Name: u.Name, Used: u.Used, Extended: u.Extended, Capacity: u.Capacity, Lost: u.Lost,
				Heaviest: consumerName(p.tables, u.Heaviest), HeaviestUsed: u.HeaviestUsed,
			})
		}
		return all
	})

	r.Go(func(ctx context.Context) error {
		for tick := time.Tick(meterInterval); ; {
			if err := meter.Count(time.Now()); err != nil {
				p.log.Warn("the reported usage of BPF maps is out of date", "error", err)
			}
			select {
			case <-tick:
			case <-ctx.Done():
				return nil
			}
		}
	})
	return nil
}

func (p *mapMeterPart) pods() (all []identity.Endpoint) {
	for row := range p.tables.Endpoints.All(p.tables.DB.ReadTxn()) {
		all = append(all, row.Object)
	}
	return all
}
