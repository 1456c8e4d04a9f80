package agent

import (
	"context"
	"log/slog"
)

// startedPart logs that the agent has started.
type startedPart struct {
	noClose
	cfg      *Config
	log      *slog.Logger
	datapath *datapathPart
}

func (p *startedPart) Start(context.Context, *runner) error {
	p.log.Info("agent started", "node", p.cfg.Cluster.Name+"/"+p.cfg.Node.Name, "podMTU", p.datapath.device.MTU,
		"encryption", p.cfg.Encryption.Mode, "attach", p.datapath.bpf.Attach())
	return nil
}
