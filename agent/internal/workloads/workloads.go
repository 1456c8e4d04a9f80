// Package workloads serves the SPIFFE Workload API to a node's pods.
//
// A caller is identified by its source IP (listener.go), by the volume that has
// its socket (csi.go, volumes.go), or on a plain machine by its process
// (processes.go). Volumes also have PEM files (files.go). Keys are generated
// here and signed by an [svid.Authority] (renew.go). Trust bundles come from that
// authority and from peers (bundles.go). Both are saved, so that an agent that
// restarts needs neither the controller nor etcd (saved.go).
package workloads

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/time/rate"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/identity/spiffe/svid"
	"causeway/internal/ports"
	"causeway/kvstore"
)

// DefaultPort is the Workload API's TCP port.
const DefaultPort = ports.WorkloadAPI

// Tables is the part of [table.Tables] that this package uses. The whole type
// would make it slow to compile.
type Tables struct {
	DB        *statedb.DB
	Endpoints table.Table[identity.Endpoint]
}

// Config configures a [Server].
type Config struct {
	Cluster, Mesh string
	Tables        Tables
	Authority     svid.Authority
	// Peers returns the etcd of each connected cluster, by name.
	Peers func() map[string]kvstore.Store
	// Rotate starts a CA rotation. It is nil if agents may not do that.
	Rotate func(context.Context) error
	// Listen holds the node's addresses with the port.
	Listen []netip.AddrPort
	// NamesEndpoint reports whether a Kubernetes pod's spec asks for the TCP endpoint at
	// a port, and whether the pod is known. It is nil without Kubernetes.
	NamesEndpoint func(namespace, name, uid string, port uint16) (names, known bool)
	CSI           CSIConfig
	// Socket is the path of a plain machine's socket, or empty. Processes identify
	// its callers outside pods.
	Socket    string
	Processes []ProcessRule
	// KeyDir holds SVIDs with their keys, and should not survive a reboot.
	// BundleFile holds the trust bundles, and should.
	KeyDir, BundleFile string
	Log                *slog.Logger
}

// A node's issuance stays below the node API's limit.
const issuedPerSecond, issueBurst = 10, 200

// Server serves the SVIDs of a node's pods, and reports their status.
type Server struct {
	cfg      Config
	mu       monitor
	tasks    sync.WaitGroup
	problems problemSet

	// Each of these uses only those before it.
	callers *podRegistry
	trust   *trustStore
	certs   *certIssuer
	tokens  *tokenIssuer
}

// monitor is the lock that a server's parts share, so that no response combines an
// SVID with a bundle that does not verify it.
type monitor struct {
	sync.Mutex
	// changed is closed and replaced when an SVID or a bundle changes.
	changed chan struct{}
}

// notify wakes streams and renewals. The caller must hold the lock.
func (m *monitor) notify() {
	close(m.changed)
	m.changed = make(chan struct{})
}

// New returns a server that is idle until Run is called.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, mu: monitor{changed: make(chan struct{})}, problems: problemSet{log: cfg.Log}}
	s.callers = &podRegistry{cfg: &s.cfg, mu: &s.mu, pods: map[string]*pod{}}
	s.trust = &trustStore{
		cfg: &s.cfg, mu: &s.mu, tasks: &s.tasks, problems: &s.problems, callers: s.callers,
		domain:  svid.TrustDomain(cfg.Cluster, cfg.Mesh),
		bundles: map[string]svid.Bundle{}, published: map[string][]byte{},
	}
	s.certs = &certIssuer{
		cfg: &s.cfg, mu: &s.mu, tasks: &s.tasks, callers: s.callers, trust: s.trust,
		limiter: rate.NewLimiter(issuedPerSecond, issueBurst),
	}
	s.tokens = &tokenIssuer{
		cfg: &s.cfg, mu: &s.mu, trust: s.trust, warnings: rate.Sometimes{Interval: 10 * time.Second},
		limiter: rate.NewLimiter(nodeTokensPerSecond, nodeTokenBurst),
	}
	return s
}

// Run serves until ctx ends. The endpoints and peers of the previous agent must
// have been restored: saved state for others is deleted.
func (s *Server) Run(ctx context.Context) error {
	defer s.tasks.Wait()
	s.trust.restoreBundles()
	changed := s.callers.syncPods(ctx)
	volumes := s.restoreVolumes(ctx)
	processes := s.holdProcesses(ctx)
	s.certs.restoreCredentials()
	if s.cfg.CSI.Driver != "" {
		s.tasks.Go(volumes.run)
	}
	if s.cfg.Socket != "" {
		s.tasks.Go(func() { s.serveMachine(ctx, processes) })
	}
	s.tasks.Go(func() { s.trust.pollTrust(ctx) })
	s.tasks.Go(func() { s.trust.watchPeers(ctx) })
	for _, address := range s.cfg.Listen {
		s.tasks.Go(func() { s.serve(ctx, address) })
	}
	for {
		select {
		case <-changed:
			changed = s.callers.syncPods(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}
