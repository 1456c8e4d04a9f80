package agent

import (
	"context"
	"errors"
	"log/slog"

	"causeway/agent/internal/pods"
	"causeway/agent/internal/sections"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/tunnel/host"
	"causeway/tunnel/underlay"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// upkeepPart repairs the kernel state that other programs may remove. WireGuard
// and its routes repair themselves. Later parts may add checks in their Start.
type upkeepPart struct {
	cfg            Config
	log            *slog.Logger
	watchCilium    func(*upkeep.Repairs) error
	watchVXLANPort func(*upkeep.Repairs) error
	self           identity.Node
	underlay       underlayLink
	hostGuard      *hostGuardPart
	bpf            *datapath.Datapath
	vxlan          vxlan.Config
	device         vxlan.Device
	routes         *host.Routes
	localAddresses *host.LocalAddresses
	firewall       *host.Firewall

	checks *upkeep.Upkeep
}

// Start adds the checks in the order in which they run: an interface comes before
// the routes that need it.
func (p *upkeepPart) Start(_ context.Context, r *runner) (err error) {
	if p.checks, err = upkeep.New(p.log); err != nil {
		return err
	}
	p.checks.Add(underlay.KeepUnderlay(p.cfg.Node.Address, p.underlay.index, p.underlay.linkMTU))
	if p.cfg.Cluster.Chained {
		p.checks.Add(p.watchVXLANPort)
		p.checks.Add(p.watchCilium)
	}
	if guard := p.hostGuard.guard; guard != nil {
		if err := p.hostGuard.enforceIn(p.bpf); err != nil {
			return errors.Join(err, p.Close())
		}
		p.checks.Add(guard.Keep)
	}
	p.checks.Add(vxlan.NewReconciler(p.vxlan, p.device, p.bpf.AttachTunnel).Keep)
	if p.self.Chained {
		// Apply it now, or the first pass would count it as a repair.
		if err := host.PrepareForProxies(p.device, p.self.HasIPv6()); err != nil {
			return errors.Join(err, p.Close())
		}
		p.checks.Add(host.KeepForProxies(p.device, p.self.HasIPv6()))
	}
	p.checks.Add(p.routes.Keep)
	p.checks.Add(p.localAddresses.Keep)
	p.checks.Add(p.firewall.Keep)
	r.api.AddReadings(func(readings *sections.Readings) error {
		readings.Repairs = p.checks.Repairs()
		return nil
	})
	r.problems.Register(p.checks.Problems)
	r.Go(p.run)
	return nil
}

func (p *upkeepPart) Close() error { return p.checks.Close() }

// run repairs kernel state until ctx is done. It returns an error only if
// the agent must restart.
func (p *upkeepPart) run(ctx context.Context) error {
	for {
		err := p.checks.Run(ctx)
		if err == nil || errors.Is(err, upkeep.ErrMoved) {
			return err
		}
		p.log.Warn("repair of externally removed state was interrupted; will retry", "error", err)
		wait.Sleep(ctx, netlinkRetry)
		if ctx.Err() != nil {
			return nil
		}
	}
}

// podUpkeepPart repairs the pods' interfaces.
type podUpkeepPart struct {
	noClose
	upkeep *upkeep.Upkeep
	pods   *pods.Pods
}

// Start puts the check first, because the routes to pods need their interfaces.
func (p *podUpkeepPart) Start(context.Context, *runner) error {
	p.upkeep.AddFirst(func(repairs *upkeep.Repairs) error { return p.pods.KeepLinks(repairs.Do) })
	return nil
}
