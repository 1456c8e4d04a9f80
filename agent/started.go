package agent

import (
	"context"
	"log/slog"
)

// startedPart ends the start: it takes the socket back from the gate.
type startedPart struct {
	noClose
	cfg      Config
	log      *slog.Logger
	boot     *bootPart
	datapath *datapathPart
}

func (p *startedPart) Start(context.Context, *runner) error {
	p.boot.finish()
	p.log.Info("agent started", "node", p.cfg.Cluster.Name+"/"+p.cfg.Node.Name, "podMTU", p.datapath.device.MTU,
		"encryption", p.cfg.Encryption.Mode, "attach", p.datapath.bpf.Attach())
	return nil
}
