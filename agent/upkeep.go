package agent

import (
	"context"
	"errors"
	"log/slog"

	"causeway/agent/api"
	"causeway/internal/trust/nodecreds"
	"causeway/internal/wait"
	"causeway/tunnel"
)

// Run runs the agent until ctx is done. The datapath stays in the kernel and
// keeps forwarding after Run returns.
func Run(ctx context.Context, cfg Config, log *slog.Logger) error {
	for {
		err := runOnce(ctx, cfg, log)
		if !errors.Is(err, tunnel.ErrMoved) && !errors.Is(err, nodecreds.ErrChanged) {
			return err
		}
		log.Warn("restarting the agent; pod traffic is not affected", "reason", err)
		if err := tunnel.AwaitAddress(ctx, cfg.Node.Address); err != nil {
			return err
		}
	}
}

// setupUpkeep registers the kernel state that other programs may remove and
// that this agent repairs. WireGuard and its routes repair themselves.
func (a *agent) setupUpkeep(device tunnel.Config, underlay, index int) (err error) {
	if a.upkeep, err = tunnel.NewUpkeep(a.log); err != nil {
		return err
	}
	a.upkeep.Add(func(r *tunnel.Repairs) error { return a.pods.KeepLinks(r.Do) })
	a.upkeep.Add(tunnel.KeepUnderlay(a.cfg.Node.Address, index, underlay))
	if a.cfg.Cluster.Chained {
		a.upkeep.Add(a.watchVXLANPort)
		a.upkeep.Add(a.watchCilium)
		a.reconcilers.AskAs(api.ProblemPodNetwork, a.ciliumProblems)
	}
	a.upkeep.Add(tunnel.NewVXLANKeeper(device, a.device, a.datapath.AttachTunnel).Keep)
	if self := a.self(); self.Numbered() {
		// Apply it now, or the first pass would count it as a repair.
		if err := tunnel.PrepareForProxies(a.device, self.HasIPv6()); err != nil {
			return err
		}
		a.upkeep.Add(tunnel.KeepForProxies(a.device, self.HasIPv6()))
	}
	a.upkeep.Add(a.kernelRoutes.Keep)
	a.upkeep.Add(a.locals.Keep)
	a.upkeep.Add(a.firewall.Keep)
	a.setupBigTCP()
	a.reconcilers.AskAs(api.ProblemDatapath, a.upkeep.Problems)
	return nil
}

// keepUp repairs kernel state until ctx is done. It returns an error only if
// the agent must restart.
func (a *agent) keepUp(ctx context.Context) error {
	for {
		err := a.upkeep.Run(ctx)
		if err == nil || errors.Is(err, tunnel.ErrMoved) {
			return err
		}
		a.log.Warn("repair of externally removed state was interrupted; will retry", "error", err)
		wait.Sleep(ctx, carrierPause)
		if ctx.Err() != nil {
			return nil
		}
	}
}
