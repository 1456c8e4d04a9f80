package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/agent/internal/workloads"
	"causeway/internal/trust/svid"
	"causeway/kvstore"
)

// svidDirSuffix names the directory of saved SVIDs after the agent's socket. That
// is normally on a tmpfs, which keeps their keys off the disk.
const svidDirSuffix = ".svids"

func (c *Config) checkWorkloadIdentity() error {
	w := c.WorkloadIdentity
	switch {
	case !w.Enabled && w != WorkloadIdentityConfig{}:
		return errors.New("workloadIdentity: ttl and port require enabled: true")
	case !w.Enabled:
		return nil
	case c.Cluster.Chained:
		return errors.New("workloadIdentity is not supported in chained mode, where Causeway cannot verify a caller's source IP: remove the section")
	case c.Kubernetes.Enabled() && c.NodeAPI == NodeAPIConfig{}:
		return errors.New(
			"workloadIdentity requires the nodeAPI section on Kubernetes, where the controller signs SVIDs")
	case c.Kubernetes.Enabled() && w.TTL != "":
		return errors.New("workloadIdentity.ttl has no effect on Kubernetes: set the controller's --svid-ttl instead")
	}
	if _, err := svid.ParseTTL(w.TTL); err != nil {
		return fmt.Errorf("workloadIdentity.ttl: %w", err)
	}
	return nil
}

// workloadAPIAddresses returns where the Workload API listens, if it is enabled.
// Clients do not authenticate it, so a Service, host port or Gateway at one of
// these addresses could give them a forged trust bundle.
func (c *Config) workloadAPIAddresses() (all []netip.AddrPort) {
	for _, ip := range []netip.Addr{c.Node.Address, c.Node.OtherAddress} {
		if c.WorkloadIdentity.Enabled && ip.IsValid() {
			all = append(all, netip.AddrPortFrom(ip, cmp.Or(c.WorkloadIdentity.Port, workloads.DefaultPort)))
		}
	}
	return all
}

// setupWorkloadIdentity creates the Workload API's server. With shared credentials
// and no Kubernetes, it also creates this agent's issuer.
func (a *agent) setupWorkloadIdentity() (err error) {
	cfg := workloads.Config{
		Cluster: a.cfg.Cluster.Name, Mesh: a.cfg.Gossip.Mesh, Tables: a.tables, Peers: a.peerStores, Log: a.log,
		KeyDir: a.cfg.Socket + svidDirSuffix, BundleFile: filepath.Join(a.cfg.StateDir, "trust-bundles.json"),
	}
	if !a.cfg.WorkloadIdentity.Enabled {
		return errors.Join(os.RemoveAll(cfg.KeyDir), os.RemoveAll(cfg.BundleFile))
	}
	cfg.Listen = a.cfg.workloadAPIAddresses()
	a.balancer.Reserve(cfg.Listen)
	switch {
	case a.kubernetes != nil:
		cfg.Authority = svid.Remote(a.nodeAPI)
	case a.cfg.nodeCredentials():
		cfg.Authority = signByAddress{svid.Remote(a.nodeAPI), a.tables}
		cfg.Rotate = (&svid.EtcdStore{Etcd: a.own().Store}).RequestRotation
	default:
		if err := a.setupIssuer(&cfg); err != nil {
			return err
		}
	}
	a.workloads = workloads.New(cfg)
	a.reconcilers.AskAs(api.ProblemWorkloadIdentity, a.workloads.Problems)
	return nil
}

func (a *agent) setupIssuer(cfg *workloads.Config) error {
	ttl, err := svid.ParseTTL(a.cfg.WorkloadIdentity.TTL)
	if err != nil {
		return err
	}
	store := &svid.EtcdStore{Etcd: a.own().Store, Cluster: cfg.Cluster}
	a.issuer, err = svid.NewIssuer(svid.Config{
		TrustDomain: svid.TrustDomain(cfg.Cluster, cfg.Mesh), TTL: ttl, Store: store, Etcd: store.Etcd, Log: a.log,
	})
	cfg.Authority = a.issuer
	cfg.Rotate = func(ctx context.Context) error {
		if err := store.RequestRotation(ctx); err != nil {
			return api.Unavailable("cannot request a rotation: %w", err)
		}
		_ = a.issuer.Sync(ctx) // only freshens the response; every agent retries
		return nil
	}
	return err
}

// startWorkloadIdentity needs the pods and peers to have been restored.
func (a *agent) startWorkloadIdentity(ctx context.Context, tasks *errgroup.Group) {
	if a.issuer != nil {
		tasks.Go(func() error { return a.issuer.Run(ctx) })
	}
	if a.workloads != nil {
		tasks.Go(func() error { return a.workloads.Run(ctx) })
	}
}

func (a *agent) peerStores() map[string]kvstore.Store {
	stores := map[string]kvstore.Store{}
	for _, c := range a.channels.OfPeers() {
		stores[c.Cluster] = c.Store
	}
	return stores
}

// workloadIdentityStatus is nil while workload identity is disabled.
func (a *agent) workloadIdentityStatus() *api.WorkloadIdentity {
	if a.workloads == nil {
		return nil
	}
	return new(a.workloads.Status())
}
