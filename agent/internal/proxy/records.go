package proxy

import (
	"context"
	"net/http"
	"time"

	"causeway/internal/wait"
	"causeway/lb/routing/proxyrecord"
)

// readRecords passes a process's records to Config.Records until it has exited.
// The proxy buffers them while no agent is reading.
func (p *Proxies) readRecords(ctx context.Context, proc *process) {
	select {
	case <-p.cfg.RecordsAfter:
	case <-ctx.Done():
		return
	}
	sink := p.cfg.Records(p.cfg.Gateway)
	pauses := wait.NewBackoff(startupStatusInterval, time.Second)
	for {
		// This fails until the proxy listens.
		if body, err := proc.admin.open(ctx, http.MethodGet, proxyrecord.Path); err == nil {
			err = proxyrecord.Read(body, sink)
			body.Close()
			sink.Flush(0)
			if err != nil && ctx.Err() == nil {
				p.log.Debug("reading flow records from the proxy failed", "pid", proc.pid, "error", err)
			}
		}
		select {
		case <-time.After(pauses.NextBackOff()):
		case <-proc.exited:
			return
		case <-ctx.Done():
			return
		}
	}
}
