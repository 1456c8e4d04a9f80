package agent

import (
	"context"
	"log/slog"

	"causeway/datapath"
	"causeway/tunnel/vxlan"
)

// startedPart ends the start: it takes the socket back from the gate.
type startedPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	finishBoot func()
	bpf        *datapath.Datapath
	device     vxlan.Device
}

func (p *startedPart) Start(context.Context, *runner) error {
	p.finishBoot()
	p.log.Info("agent started", "node", p.cfg.Cluster.Name+"/"+p.cfg.Node.Name, "podMTU", p.device.MTU,
		"encryption", p.cfg.Encryption.Mode, "attach", p.bpf.Attach())
	return nil
}
