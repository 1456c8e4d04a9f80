package agent

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/sections"
	"causeway/agent/internal/services"
	"causeway/agent/internal/statefile"
	"causeway/agent/internal/workloads"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/svid"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/observe/api"
)

// svidDirSuffix names the directory of saved SVIDs after the agent's socket. That
// is normally on a tmpfs, which keeps their keys off the disk.
const svidDirSuffix = ".svids"

// workloadIdentityPart serves the SPIFFE Workload API. With shared credentials and
// no Kubernetes, it also runs this agent's issuer.
type workloadIdentityPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	tables     *table.Tables
	nodeAPI    *nodeapi.Client
	store      kvstore.Store
	channels   *peers.Channels
	node       identity.Node
	balancer   *services.Deriver
	kubernetes *watch.Source

	// server is nil unless workload identity is enabled.
	server *workloads.Server
}

func (p *workloadIdentityPart) Start(_ context.Context, r *runner) error {
	cfg := workloads.Config{
		Tables:  workloads.Tables{DB: p.tables.DB, Endpoints: p.tables.Endpoints},
		Cluster: p.cfg.Cluster.Name, Mesh: p.cfg.Gossip.Mesh, Peers: p.peerStores, Log: p.log,
		KeyDir: p.cfg.Socket + svidDirSuffix, BundleFile: filepath.Join(p.cfg.StateDir, "trust-bundles.json"),
	}
	if !p.cfg.WorkloadIdentity.Enabled {
		// The handlers of a nil server respond that the feature is disabled.
		r.api.AddRoutes(p.server.Handle)

		_ = statefile.Remove(cfg.BundleFile) // stateDirPart reports a failure
		return os.RemoveAll(cfg.KeyDir)
	}
	processes, err := p.cfg.WorkloadSocket.rules()
	if err != nil {
		return err
	}
	cfg.CSI, cfg.Socket, cfg.Processes = p.cfg.csiConfig(), p.cfg.WorkloadSocket.Path, processes
	cfg.Listen = p.cfg.workloadAPIAddresses(p.node)
	p.balancer.Reserve(cfg.Listen)
	switch {
	case p.kubernetes != nil:
		cfg.Authority = svid.Remote(p.nodeAPI)
		cfg.NamesEndpoint = p.kubernetes.PodNamesWorkloadAPI
	case p.cfg.nodeCredentials():
		cfg.Authority = signByAddress{svid.Remote(p.nodeAPI), p.tables}
		cfg.Rotate = (&svid.EtcdStore{Etcd: p.store}).RequestRotation
	default:
		if err := p.setupIssuer(&cfg, r); err != nil {
			return err
		}
	}
	p.server = workloads.New(cfg)
	r.problems.Register(p.server.Problems)
	r.api.AddRoutes(p.server.Handle)
	r.api.AddToStatus(func(s *api.Status) { s.Federated = p.server.Status().Federated })
	r.api.AddReadings(func(readings *sections.Readings) error {
		readings.Workloads = new(p.server.Status())
		return nil
	})
	r.Go(p.server.Run)
	return nil
}

func (p *workloadIdentityPart) setupIssuer(cfg *workloads.Config, r *runner) error {
	ttl, err := svid.ParseTTL(p.cfg.WorkloadIdentity.TTL)
	if err != nil {
		return err
	}
	store := &svid.EtcdStore{Etcd: p.store, Cluster: cfg.Cluster}
	jwt, err := p.cfg.jwtConfig()
	if err != nil {
		return err
	}
	jwt.Store = &svid.EtcdJWTStore{Etcd: p.store, Cluster: cfg.Cluster}
	issuer, err := svid.NewIssuer(svid.Config{
		JWT:         jwt,
		TrustDomain: cmp.Or(p.cfg.WorkloadIdentity.TrustDomain, svid.TrustDomain(cfg.Cluster, cfg.Mesh)),
		Cluster:     cfg.Cluster, Granularity: svid.Granularity(p.cfg.WorkloadIdentity.Granularity),
		TTL: ttl, Store: store, Etcd: store.Etcd, Log: p.log,
	})
	if err != nil {
		return err
	}
	cfg.Authority = issuer
	cfg.Rotate = func(ctx context.Context) error {
		if err := store.RequestRotation(ctx); err != nil {
			return api.Unavailable("cannot request a rotation: %w", err)
		}
		_ = issuer.Sync(ctx) // only freshens the response; every agent retries
		return nil
	}
	r.Go(issuer.Run)
	return p.startFederation(issuer, r)
}

func (p *workloadIdentityPart) peerStores() map[string]kvstore.Store {
	stores := map[string]kvstore.Store{}
	for _, c := range p.channels.OfPeers() {
		stores[c.Cluster] = c.Store
	}
	return stores
}

// signByAddress asks for SVIDs without Kubernetes, where the CA holder finds a pod
// by its address.
type signByAddress struct {
	svid.Authority
	tables *table.Tables
}

func (s signByAddress) Sign(ctx context.Context, pod svid.Pod, csr []byte) ([]*x509.Certificate, error) {
	pod, err := s.addressed(pod)
	if err != nil {
		return nil, err
	}
	return s.Authority.Sign(ctx, pod, csr)
}

// addressed returns a pod as the CA holder knows it.
func (s signByAddress) addressed(pod svid.Pod) (svid.Pod, error) {
	if strings.HasPrefix(pod.UID, nodeapi.ProcessUID) {
		return pod, nil
	}
	row, _, ok := s.tables.Endpoints.Get(s.tables.DB.ReadTxn(), s.tables.Endpoints.ByKey(pod.Namespace+"/"+pod.Name))
	if !ok {
		return pod, errors.New("the pod was removed")
	}
	for _, address := range row.Object.Addresses() {
		if address.IsValid() {
			pod.UID = address.String()
		}
	}
	return pod, nil
}

func (c *Config) checkWorkloadIdentity() error {
	w := c.WorkloadIdentity
	w.CSIDriver = "" // The chart renders it even while the feature is disabled.
	switch {
	case !w.Enabled && w != WorkloadIdentityConfig{}:
		return errors.New("workloadIdentity: ttl and port require enabled: true")
	case !w.Enabled:
		return nil
	case c.Kubernetes.Enabled() && c.NodeAPI == NodeAPIConfig{}:
		return errors.New(
			"workloadIdentity requires the nodeAPI section on Kubernetes, where the controller signs SVIDs")
	case c.Kubernetes.Enabled() && w.TTL != "":
		return errors.New("workloadIdentity.ttl has no effect on Kubernetes: set the controller's --svid-ttl instead")
	}
	if _, err := c.jwtConfig(); err != nil {
		return err
	}
	if _, err := svid.ParseTTL(w.TTL); err != nil {
		return fmt.Errorf("workloadIdentity.ttl: %w", err)
	}
	return nil
}

// workloadAPIAddresses returns where the Workload API listens for TCP, if it does.
// Clients do not authenticate it, so a Service, host port or Gateway at one of
// these addresses could give them a forged trust bundle.
func (c *Config) workloadAPIAddresses(node identity.Node) (all []netip.AddrPort) {
	for _, ip := range []netip.Addr{node.Address, node.OtherAddress} {
		if c.WorkloadIdentity.Enabled && !c.Cluster.Chained && ip.IsValid() {
			all = append(all, netip.AddrPortFrom(ip, cmp.Or(c.WorkloadIdentity.Port, workloads.DefaultPort)))
		}
	}
	return all
}
