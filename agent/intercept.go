package agent

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"causeway/agent/internal/intercept"
	"causeway/agent/internal/peers"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/tunnel/underlay"
)

const (
	// interceptTimeout is how long a new pod waits for encryption. The CNI plugin retries.
	interceptTimeout = 5 * time.Second
	// overlayInterval is the time between checks of the primary plugin's tunnel IPs.
	overlayInterval = 2 * time.Second
)

// encryptsPods reports whether the node encrypts a primary CNI plugin's traffic.
func (c *Config) encryptsPods() bool {
	return c.Cluster.Chained && c.Encryption.Mode == identity.EncryptAll
}

// overlayIPs returns [identity.Node.OverlayIPs]. A node's pod CIDR would contain them.
func (c *Config) overlayIPs() ([]netip.Addr, error) {
	if !c.encryptsPods() || !c.Cluster.RouteByAddress {
		return nil, nil
	}
	ips, err := datapath.OverlayIPs()
	return ips[:min(len(ips), identity.MaxOverlayIPs)], err
}

// checkUnknownPods rejects encryption mode all where a pod that a node does not know yet
// would get plaintext.
func (c *Config) checkUnknownPods() error {
	if !c.encryptsPods() {
		return nil
	}

	overlay, err := c.overlayIPs()
	if err != nil {
		return err
	}

	self := identity.Node{Address: c.Node.Address, OtherAddress: c.Node.OtherAddress, OverlayIPs: overlay}
	if err := intercept.CheckCIDRs(c.Cluster.PodCIDRs, c.Cluster.ExclusivePodCIDRs, self); err != nil {
		return fmt.Errorf("encryption.mode all would send plaintext to new pods, because %w: list subnets that hold "+
			"only pods in cluster.podCIDRs and set cluster.exclusivePodCIDRs, or use inter-cluster", err)
	}
	return nil
}

// interceptPart encrypts the pod traffic within a chained cluster.
type interceptPart struct {
	noClose
	cfg        Config
	tables     *table.Tables
	channels   *peers.Channels
	bpf        *datapath.Datapath
	node       identity.Node
	claims     *clustermesh.Claims
	own        *clustermesh.Own
	kubernetes *watch.Source

	// keeper is nil in other modes.
	keeper *intercept.Keeper
}

func (p *interceptPart) Start(_ context.Context, r *runner) (err error) {
	if !p.cfg.encryptsPods() {
		return nil
	}
	cfg := intercept.Config{
		Tables: p.tables, Kernel: p.bpf.Interceptor(), Self: p.node, Declared: p.cfg.Cluster.PodCIDRs,
		Announced: func() []netip.Prefix { return p.claims.Self().PodCIDRs },
		Complete:  p.channels.OwnUsable(),
	}
	if source := p.kubernetes; source != nil {
		cfg.ListNodes = source.NodeNames
	}
	if p.keeper, err = intercept.New(cfg); err != nil {
		return err
	}
	r.problems.Register(p.keeper.Problems, func() problem.List {
		kinds, _ := underlay.InterfaceKinds() // The upkeep reports a failure of netlink.
		return intercept.Conflicts(slices.Sorted(maps.Keys(kinds)))
	})
	r.Go(p.keeper.Run, infallible(p.keeper.WatchNodes), infallible(p.publishOverlayIPs))
	return nil
}

func (p *interceptPart) publishOverlayIPs(ctx context.Context) {
	for p.cfg.Cluster.RouteByAddress && wait.Sleep(ctx, overlayInterval) {
		if ips, err := p.cfg.overlayIPs(); err == nil {
			p.own.SetOverlayIPs(ctx, ips)
		}
	}
}

// wait returns why a new pod's traffic would not be encrypted as configured, or nil.
func (p *interceptPart) wait(ctx context.Context, ep identity.Endpoint) error {
	if p.keeper == nil {
		return nil
	}
	if err := p.keeper.CheckPod(ep); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, interceptTimeout)
	defer cancel()
	return p.keeper.Wait(ctx)
}
