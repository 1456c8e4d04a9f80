package peering

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"causeway/clustermesh/gossip"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// DefaultHolderPort is the TCP port on which a CA holder serves its cluster's agents.
const DefaultHolderPort = 7968

// HolderConfig configures a [Holder].
type HolderConfig struct {
	// Self is the cluster, and a name for this process in records and messages.
	Self      identity.NodeName
	Authority *pki.Authority
	// Store must be able to write all of Causeway's keys.
	Store kvstore.Store
	// Etcd lists the local etcd's endpoints. Dial, if not nil, connects to them.
	Etcd []string
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Administer is as in [Config].
	Administer func(ctx context.Context, authority *pki.Authority) (Administrator, error)
	// NodeCredentials is true if the agents have no CA key, or are giving it up.
	// Otherwise they serve peers themselves, and the holder only runs operations.
	NodeCredentials bool
	// Renumber is as in [Config]. It is not called if the ID is configured.
	Renumber func(ctx context.Context, id identity.ClusterID) error
	Now      func() time.Time
	Log      *slog.Logger
}

// Holder is the Service of a process that has the CA key but is not an agent:
// the controller, or clustermesh kvstore. A cluster may have several. It calls
// an agent for any work that needs a node, but does not trust that agent with
// admission decisions.
type Holder struct {
	*Service
	// Declarations, if not nil, lets declared peers pair. Set it before Run.
	Declarations Declarations

	cfg    HolderConfig
	agents agents
	stores storeHosts
	// wake requests a round of upkeep.
	wake chan struct{}

	mu    sync.Mutex
	peers []Peer
}

// NewHolder returns a Holder. Call Run to start it.
func NewHolder(cfg HolderConfig) *Holder {
	h := &Holder{cfg: cfg, wake: make(chan struct{}, 1)}
	h.agents.cluster = cfg.Self.Cluster
	h.Service = New(Config{
		Self: cfg.Self, Store: cfg.Store, Administer: cfg.Administer, Now: cfg.Now, Log: cfg.Log,
		Verify: h.verify, Forgotten: h.forgotten, Follows: h.follows, Known: h.agents.ofPeer,
		AnswerPolicy: func(ctx context.Context, peer string, question []byte) (answer []byte, err error) {
			err = h.askAgent(ctx, methodPolicy, policyCall{peer, question}, into(&answer))
			return answer, err
		},
	})
	h.holder, h.trust.authority = h, cfg.Authority
	return h
}

// restricted reports whether this is the CA holder of nodes without the CA key.
func (s *Service) restricted() bool { return s.holder != nil && s.holder.cfg.NodeCredentials }

// Run serves the cluster's agents on listener, and peers through them, until ctx
// is done. address is where agents reach the listener, as host:port. With shared
// credentials no agent calls, and listener may be nil.
func (h *Holder) Run(ctx context.Context, listener net.Listener, address string) error {
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return h.agents.watch(ctx, h.Store) })
	if !h.cfg.NodeCredentials {
		return tasks.Wait()
	}
	forwarded := newConnQueue(listener.Addr())
	tasks.Go(func() error { return h.serve(ctx, forwarded) })
	tasks.Go(func() error { return h.serveAgents(ctx, listener, forwarded) })
	tasks.Go(func() error { return h.announce(ctx, address) })
	tasks.Go(func() error { return h.watchPeers(ctx) })
	tasks.Go(func() error { return h.renewAll(ctx) })
	tasks.Go(func() error { return h.keepUp(ctx) })
	return tasks.Wait()
}

func (h *Holder) serveAgents(ctx context.Context, listener net.Listener, forwarded *connQueue) error {
	first := newFirstRequests()
	secure := credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: h.localTLS})
	g := grpc.NewServer(append(serverLimits(first), grpc.Creds(tunnelDispatcher{secure, h.Service, forwarded}),
		grpc.WaitForHandlers(true))...)
	RegisterLocalServer(g, h.holderMethods())
	defer g.Stop()
	defer context.AfterFunc(ctx, g.Stop)()
	if err := g.Serve(limitListener(listener, first)); ctx.Err() == nil {
		return fmt.Errorf("serve agents at %s: %w", listener.Addr(), err)
	}
	return nil
}

// replicaTTL is how long agents keep trying a holder that has died.
const replicaTTL = 10 * time.Second

// announce keeps this holder's address in etcd.
func (h *Holder) announce(ctx context.Context, address string) error {
	for ctx.Err() == nil {
		held, err := h.Store.Hold(ctx, replicasPrefix+strings.ToLower(rand.Text()), []byte(address), replicaTTL)
		if err != nil {
			wait.Sleep(ctx, time.Second) // the store logs its outages
			continue
		}
		select {
		case <-held.Lost:
		case <-ctx.Done():
		}
		release(ctx, held)
	}
	return nil
}

// release releases a held key even if ctx is done. If that fails, its lease
// expires.
func release(ctx context.Context, held *kvstore.Held) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = held.Release(ctx)
}

// watchPeers keeps a copy of the records, and writes it back if etcd loses them.
func (h *Holder) watchPeers(ctx context.Context) error {
	lists := WatchPeers(ctx, h.Store)
	var retry <-chan time.Time
	var list []Peer
	for {
		select {
		case records, open := <-lists:
			if !open {
				return nil
			}
			list = records.List
			h.mu.Lock()
			h.peers = list
			h.mu.Unlock()
			if records.Lost {
				retry = time.After(0)
			}
			h.wakeUp()
		case <-retry:
			if err := h.Restore(ctx, list); err != nil {
				h.Log.Warn("the local etcd lost its data, and the peers have not been restored yet", "error", err)
				retry = time.After(2 * time.Second)
			}
		}
	}
}

func (h *Holder) follows(cluster, user string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.peers, func(p Peer) bool {
		return p.Name() == cluster && p.User == user && p.State != Left
	})
}

// verifyMargin is how much earlier than its caller an agent times out.
const verifyMargin = 200 * time.Millisecond

func (h *Holder) verify(ctx context.Context, p Peer, wait bool, report func(Check)) error {
	timeout := maxVerify
	if deadline, ok := ctx.Deadline(); ok {
		timeout = time.Until(deadline) - verifyMargin
	}
	return h.askAgent(ctx, methodVerify, verifyCall{p, wait, timeout}, each(report))
}

// forgotten succeeds without agents, because a disconnect needs only etcd.
func (h *Holder) forgotten(ctx context.Context, cluster string) error {
	if err := h.askAgent(ctx, methodForgotten, cluster, nil); !errors.Is(err, errNoAgent) {
		return err
	}
	return nil
}

// describe returns a Service that knows the cluster's description. In a holder
// that is a copy for one operation, which lasts until ctx is done. On failure it
// returns s.
func (s *Service) describe(ctx context.Context) (*Service, error) {
	if s.holder == nil || s.described {
		return s, nil
	}
	d, err := s.holder.description(ctx)
	if err != nil {
		return s, err
	}
	return s.holder.describedBy(ctx, d), nil
}

func (h *Holder) description(ctx context.Context) (d Description, err error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if err := h.askAgent(ctx, methodDescribe, nil, into(&d)); err != nil {
		return d, err
	}
	if d.Cluster.Name != h.Self.Cluster {
		return d, fmt.Errorf("an agent is configured for cluster %.80q instead of %s", d.Cluster.Name, h.Self.Cluster)
	}
	return d, nil
}

func (h *Holder) describedBy(ctx context.Context, d Description) *Service {
	s := &Service{Config: h.Config, shared: h.shared, described: true}
	s.Mesh, s.Aliases, s.Requires, s.StoreEndpoints = d.Mesh, d.Aliases, d.Requires, d.StoreEndpoints
	s.Cluster = func() identity.ClusterInfo { return d.Cluster }
	s.Endpoints = func() []string { return d.Endpoints }
	s.Exposure, s.TransitEndpoints = func(context.Context) Exposure { return d.Exposure }, d.Exposure.Transit
	s.Ring = func() gossip.Ring { return d.Ring }
	s.Adopt = func(ctx context.Context, keys [][]byte) error {
		return h.askAgent(ctx, methodAdopt, keys, into(&d.Ring))
	}
	s.Networks = func() (all []Network, err error) {
		err = h.askAgent(ctx, methodNetworks, nil, each(func(some []Network) { all = append(all, some...) }))
		return all, err
	}
	if h.cfg.NodeCredentials {
		s.Resolve = h.servedByEtcd
	}
	if d.Assigned {
		s.Renumber = h.cfg.Renumber
	}
	return s
}

// renumberFor bounds the wait for an agent to restart with a new cluster ID.
const renumberFor = 30 * time.Second

// Connect is [Service.Connect]. If the cluster must change its ID, it waits for
// the agents and continues, so it never returns ErrRenumbered.
func (h *Holder) Connect(ctx context.Context, token string, o ConnectOptions, report func(Event)) error {
	if _, err := ParseToken(token); err != nil {
		return err
	}
	d, err := h.description(ctx)
	if err != nil {
		return err
	}
	if len(d.Problems) > 0 {
		return fmt.Errorf("this cluster must be healthy before it can connect to another: %s",
			plain(strings.Join(d.Problems, "; ")))
	}
	began := time.Now()
	timed := func(e Event) {
		e.At = time.Since(began)
		report(e)
	}
	if err = h.describedBy(ctx, d).Connect(ctx, token, o, timed); !errors.Is(err, ErrRenumbered) {
		return err
	}
	if d, err = h.awaitNewID(ctx, d.Cluster.ID); err != nil {
		return err
	}
	d.Assigned = false // at most once
	return h.describedBy(ctx, d).Connect(ctx, token, o, timed)
}

func (h *Holder) awaitNewID(ctx context.Context, old identity.ClusterID) (Description, error) {
	ctx, cancel := context.WithTimeout(ctx, renumberFor)
	defer cancel()
	for {
		d, err := h.description(ctx)
		if err == nil && d.Cluster.ID != old && len(d.Problems) == 0 && d.Ring.At != 0 {
			return d, nil
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return d, fmt.Errorf("the agents were restarting with a new cluster ID and were not ready within %s: check their logs, then connect again", renumberFor)
		}
	}
}
