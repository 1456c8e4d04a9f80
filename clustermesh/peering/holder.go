package peering

import (
	"context"
	"crypto/rand"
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

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/cakey"
	"causeway/clustermesh/peering/internal/coalesce"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/ports"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// DefaultHolderPort is the TCP port on which a CA holder serves its
// cluster's agents. Calls that are not about peers use the node API.
const DefaultHolderPort = ports.Holder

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
	Administer func(ctx context.Context, authority *pki.Authority) (peerstore.Administrator, error)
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
	Declarations declaration.Declarations

	cfg       HolderConfig
	agents    *agentClient
	coalescer coalesce.Group
	// rekeyPause equals the constant, except in tests.
	rekeyPause time.Duration
	// wake requests a round of upkeep.
	wake chan struct{}

	mu    sync.Mutex
	peers []records.Peer
}

// NewHolder returns a Holder. Call Run to start it.
func NewHolder(cfg HolderConfig) *Holder {
	h := &Holder{cfg: cfg, rekeyPause: rekeyPause, wake: make(chan struct{}, 1)}
	r := &holderRole{restricted: cfg.NodeCredentials, pairing: pairingServer{h: h}, fleet: fleetServer{h: h}}
	h.Service = newService(Config{
		Self: cfg.Self, Store: cfg.Store, Administer: cfg.Administer, Follows: h.follows, Now: cfg.Now, Log: cfg.Log,
	}, r)
	h.agents = newAgentClient(h.Service, cfg)
	h.Verify = h.agents.verify
	h.Forgotten = h.agents.forgotten
	h.AnswerPolicy = h.agents.answerPolicy
	h.Known = h.agents.directory.ofPeer
	h.paths.declared = h.declaredPath
	h.Decisions.collect = h.agents.collectIntents
	r.Source = cakey.New(&h.Env, cfg.Authority)
	r.agentClient = h.agents
	r.recordMaintainer = newRecordMaintainer(h.Service)
	return h
}

// holderRole is the role of a Holder's Service. Its CA never changes, and it calls
// an agent for the work that needs a node.
type holderRole struct {
	*cakey.Source
	*agentClient
	*recordMaintainer
	// restricted is true if the agents have no CA key.
	restricted bool
	pairing    rpc.PairingServer
	fleet      rpc.FleetServer
}

// run serves the connections that agents pass through.
func (r *holderRole) run(ctx context.Context, s *Service, forwarded net.Listener) error {
	port := newPort(s, func(g grpc.ServiceRegistrar) {
		s.api.services(r.pairing)(g)
		rpc.RegisterFleetServer(g, r.fleet)
	}, noServices)
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return s.renewer.Run(ctx) })
	tasks.Go(func() error { return s.holders.watchWork(ctx) })
	tasks.Go(func() error { return s.merger.run(ctx) })
	tasks.Go(func() error { return s.rotator.run(ctx, s.holders) })
	tasks.Go(func() error { return port.Serve(ctx, forwarded, r.ServerTLS) })
	return tasks.Wait()
}

func (r *holderRole) Seal(p *records.Peer) {
	if r.restricted {
		p.Seal = sealOf(r.cfg.Authority, *p)
	}
}

// Run serves the cluster's agents on listener, and peers through them, until ctx
// is done. address is where agents reach the listener, as host:port. With shared
// credentials no agent calls, and listener may be nil.
func (h *Holder) Run(ctx context.Context, listener net.Listener, address string) error {
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return h.agents.directory.watch(ctx, h.Store) })
	if !h.cfg.NodeCredentials {
		return tasks.Wait()
	}
	forwarded := nodelink.NewQueue(listener.Addr())
	tasks.Go(func() error { return h.Service.Run(ctx, forwarded) })
	local := func(g grpc.ServiceRegistrar) { rpc.RegisterLocalServer(g, h.holderMethods()) }
	tasks.Go(func() error { return nodelink.ServeHolder(ctx, listener, h.auth, local, forwarded) })
	tasks.Go(func() error { return h.announce(ctx, address) })
	tasks.Go(func() error { return h.watchPeers(ctx) })
	tasks.Go(func() error { return h.runUpkeep(ctx) })
	return tasks.Wait()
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
	for records := range h.Decisions.WatchAccess(ctx, nil, nil) {
		h.mu.Lock()
		h.peers = records.List
		h.mu.Unlock()
		h.wakeUp()
	}
	return nil
}

func (h *Holder) follows(cluster, user string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.peers, func(p records.Peer) bool {
		return p.Name() == cluster && p.User == user && p.State != records.Left
	})
}

// renumberTimeout bounds the wait for an agent to restart with a new cluster ID.
const renumberTimeout = 30 * time.Second

// Connect is [Service.Connect]. If the cluster must change its ID, it waits for
// the agents and continues, so it never returns ErrRenumbered.
func (h *Holder) Connect(ctx context.Context, token string, o ConnectOptions, report func(Event)) error {
	t, err := tokens.Parse(token)
	if err != nil {
		return err
	}
	d, err := h.agents.description(ctx)
	if err != nil {
		return err
	}
	if len(d.Problems) > 0 {
		return fmt.Errorf("this cluster must be healthy before it can connect to another: %s",
			nodelink.Sanitize(strings.Join(d.Problems, "; ")))
	}
	if err := o.Path.Check(); err != nil {
		return err
	}
	began := time.Now()
	timed := func(e Event) {
		e.At = time.Since(began)
		report(e)
	}
	err = h.connector.connect(ctx, h.agents.describedBy(ctx, d), t, o, timed)
	if !errors.Is(err, ErrRenumbered) {
		return err
	}
	if d, err = h.awaitNewID(ctx, d.Cluster.ID); err != nil {
		return err
	}
	d.Assigned = false // at most once
	return h.connector.connect(ctx, h.agents.describedBy(ctx, d), t, o, timed)
}

func (h *Holder) awaitNewID(ctx context.Context, old identity.ClusterID) (Description, error) {
	ctx, cancel := context.WithTimeout(ctx, renumberTimeout)
	defer cancel()
	for {
		d, err := h.agents.description(ctx)
		if err == nil && d.Cluster.ID != old && len(d.Problems) == 0 && d.Ring.At != 0 {
			return d, nil
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return d, fmt.Errorf("the agents were restarting with a new cluster ID and were not ready within %s: "+
				"check their logs, then connect again",
				renumberTimeout)
		}
	}
}

// HasReplicas reports whether any CA holder of the cluster announces itself.
func (h *Holder) HasReplicas(ctx context.Context) (bool, error) {
	entries, err := h.Store.List(ctx, replicasPrefix)
	return len(entries) > 0, err
}
