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
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"causeway/agent/api"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/kv"
	"causeway/internal/trust/svid"
	"causeway/policy"
)

// DefaultPort is the Workload API's TCP port.
const DefaultPort = 7967

// Config configures a [Server].
type Config struct {
	Cluster, Mesh string
	Tables        *table.Tables
	Authority     svid.Authority
	// Peers returns the etcd of each connected cluster, by name.
	Peers func() map[string]kv.Store
	// Rotate starts a CA rotation. It is nil if agents may not do that.
	Rotate func(context.Context) error
	// Listen holds the node's addresses with the port.
	Listen []netip.AddrPort
	CSI    CSIConfig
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

// Server holds the SVIDs of a node's pods and serves them.
type Server struct {
	cfg     Config
	limiter *rate.Limiter
	tasks   sync.WaitGroup
	// tokenLimiter and tokenWarnings pace JWT-SVIDs and the log of their failures.
	tokenLimiter  *rate.Limiter
	tokenWarnings rate.Sometimes
	// refreshing keeps an older response from replacing a newer one.
	refreshing sync.Mutex

	mu sync.Mutex
	// changed is closed and replaced when an SVID or a bundle changes.
	changed chan struct{}
	pods    map[string]*pod // by key
	byIP    map[netip.Addr]*pod
	bundles map[string]svid.Bundle // by cluster, including this one, or by foreign key
	trust   svid.Trust
	// domain is this cluster's trust domain. The next four are explained in domains.go.
	domain      string
	federation  svid.Federation
	peerDomains map[string]string // the valid ones of federation
	foreign     []api.FederatedDomain
	published   map[string][]byte // each peer's bundle as it is in its etcd
	// problems are keyed by their source.
	problems map[string]string
	counts   counts
}

type counts struct{ issued, failed, unknownCallers, overLimit, tokensIssued, tokensFailed uint64 }

// pod is one sandbox. Another with the same name or IP is another pod.
type pod struct {
	svid.Pod
	key string
	// ctx ends when the pod is gone.
	ctx    context.Context
	cancel context.CancelFunc

	// Guarded by Server.mu.
	connections int
	holds       int // see Server.hold
	renewing    bool
	credential  *credential
	tokens      *podTokens // nil until it makes a JWT call
	failure     error      // of the last attempt
}

// New returns a server that is idle until Run is called.
func New(cfg Config) *Server {
	return &Server{
		cfg: cfg, domain: svid.TrustDomain(cfg.Cluster, cfg.Mesh),
		limiter:       rate.NewLimiter(issuedPerSecond, issueBurst),
		tokenLimiter:  rate.NewLimiter(nodeTokensPerSecond, nodeTokenBurst),
		tokenWarnings: rate.Sometimes{Interval: 10 * time.Second},
		changed:       make(chan struct{}), pods: map[string]*pod{}, bundles: map[string]svid.Bundle{},
		problems: map[string]string{}, published: map[string][]byte{},
	}
}

// Run serves until ctx ends. The endpoints and peers of the previous agent must
// have been restored: saved state for others is deleted.
func (s *Server) Run(ctx context.Context) error {
	defer s.tasks.Wait()
	s.restoreBundles()
	changed := s.syncPods(ctx)
	volumes, processes := s.restoreVolumes(ctx), s.holdProcesses(ctx)
	s.restoreCredentials()
	if s.cfg.CSI.Driver != "" {
		s.tasks.Go(volumes.run)
	}
	if s.cfg.Socket != "" {
		s.tasks.Go(func() { s.serveMachine(ctx, processes) })
	}
	s.tasks.Go(func() { s.pollTrust(ctx) })
	s.tasks.Go(func() { s.watchPeers(ctx) })
	for _, address := range s.cfg.Listen {
		s.tasks.Go(func() { s.serve(ctx, address) })
	}
	for {
		select {
		case <-changed:
			changed = s.syncPods(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}

// syncPods makes pods match the endpoints table.
func (s *Server) syncPods(ctx context.Context) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	rows, changed := s.cfg.Tables.Endpoints.AllWatch(s.cfg.Tables.DB.ReadTxn())
	gone := s.pods
	s.pods, s.byIP = map[string]*pod{}, map[netip.Addr]*pod{}
	for row := range rows {
		subject, key := subjectOf(&row.Object)
		p := gone[key]
		if delete(gone, key); p == nil {
			p = &pod{Pod: subject, key: key}
			p.ctx, p.cancel = context.WithCancel(ctx)
		}
		s.pods[key] = p
		for _, ip := range row.Object.Addresses() {
			s.byIP[ip] = p
		}
	}
	for _, p := range gone {
		if p.holds > 0 {
			s.pods[p.key] = p
			continue
		}
		p.cancel()
		s.dropCredential(p)
	}
	return changed
}

// subjectOf returns an endpoint's subject, and a key that no later endpoint has.
func subjectOf(ep *identity.Endpoint) (svid.Pod, string) {
	subject := svid.Pod{Namespace: ep.Namespace, Name: ep.Name, UID: ep.UID}
	if ep.Sandbox == "" {
		subject.ServiceAccount = cmp.Or(ep.Labels[policy.ServiceAccountLabel], "default")
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %d", subject, ep.Sandbox, ep.Created.UnixNano()))
	return subject, fmt.Sprintf("%x", sum[:16])
}

// notify wakes streams and renewals. The caller must hold mu.
func (s *Server) notify() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// setProblem records a source's problem, or clears it if text is empty.
func (s *Server) setProblem(source, text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setProblemLocked(source, text)
}

func (s *Server) setProblemLocked(source, text string) {
	if text == "" {
		delete(s.problems, source)
		return
	}
	if s.problems[source] == "" {
		s.cfg.Log.Warn("workload identity is impaired", "problem", text)
	}
	s.problems[source] = text
}
