package agent

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	gatewaypath "causeway/agent/internal/gateway/path"
	"causeway/agent/internal/services"
	"causeway/datapath"
	"causeway/internal/wait"
)

const (
	// interfacesDebounce coalesces link and address changes. A single pod's link
	// causes several events.
	interfacesDebounce = 100 * time.Millisecond
	// interfacesRetry is the retry interval after a failure to watch or attach to
	// links.
	interfacesRetry = 3 * time.Second
)

// loopbacks are the extra addresses at which local processes reach node ports,
// as with kube-proxy.
var loopbacks = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}

// interfacesPart serves external clients on all of the node's interfaces and
// addresses.
type interfacesPart struct {
	noClose
	log              *slog.Logger
	bpf              *datapath.Datapath
	encryptInCluster func(context.Context, encryptionReason, bool)
	balancer         *services.Deriver
	gatewayPath      *gatewaypath.Path
}

func (p *interfacesPart) Start(_ context.Context, r *runner) error {
	p.attach() // before frontends are derived, so that existing ones are kept
	r.Go(p.run)
	return nil
}

// run attaches again whenever the interfaces or addresses change.
func (p *interfacesPart) run(ctx context.Context) error {
	changed := make(chan struct{}, 1)
	again := make(<-chan time.Time)
	go p.watch(ctx, changed)
	for {
		p.encryptInCluster(ctx, besidePluginEncryption, p.bpf.PluginEncrypts())

		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
			return nil
		}
		if !p.attach() {
			again = time.After(interfacesRetry)
		}
		p.gatewayPath.Again()
		select {
		case <-time.After(interfacesDebounce):
		case <-ctx.Done():
			return nil
		}
	}
}

// attach attaches the datapath to the current interfaces, and records their
// addresses. It returns false if it should be retried.
func (p *interfacesPart) attach() bool {
	addresses, err := p.bpf.ServeLinks()
	if err != nil {
		p.log.Warn("failed to attach to some interfaces; external clients may get no response until a retry succeeds",
			"error", err)
	}
	if len(addresses) > 0 {
		p.balancer.SetNodeAddresses(append(addresses, loopbacks...))
	}
	return err == nil
}

// watch signals changed whenever links or addresses may have changed.
func (p *interfacesPart) watch(ctx context.Context, changed chan struct{}) {
	for ctx.Err() == nil {
		if err := datapath.WatchLinks(ctx, func() { wait.Notify(changed) }); err != nil {
			p.log.Warn("cannot watch for new interfaces and addresses; polling instead", "error", err)
		}
		select {
		case <-time.After(interfacesRetry):
		case <-ctx.Done():
		}
	}
}
