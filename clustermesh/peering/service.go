package peering

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/locate"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/renewal"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/problem"
	"causeway/internal/wait/rtt"
	"causeway/kvstore/etcd"
	"causeway/tunnel/transit"
)

const (
	// requestTimeout limits a request to a peer.
	requestTimeout = 3 * time.Second
	// maintenanceTrips covers a request to a peer, and the probes or further
	// requests that follow from it.
	maintenanceTrips = 3 * rtt.Request
	// maxVerifyTimeout limits a round of checks requested by a peer, at any distance.
	maxVerifyTimeout = 100 * time.Second
)

// Service serves the peering API on a node and runs locally requested peering
// operations. Self and Node must not change after [New].
type Service struct {
	Config
	Decisions *Decisions
	Keys      GossipKeys
	role      role

	network      *peernet.Network
	auth         *nodelink.Authenticator
	holders      *holderDirectory
	holderClient *holderClient
	records      *peerstore.Store
	nodes        *nodepoll.Poller
	tokens       *tokens.Store
	client       *peerclient.Client
	flows        *nodelink.FlowClient
	renewer      *renewal.Scheduler
	locator      *locate.Locator
	rings        *ringUpdater
	rotator      *keyRotator
	connector    *connector
	merger       *merger
	disconnector *disconnector
	paths        *pathChanger
	api          *server
}

// New returns a Service. Call Run to start it.
func New(cfg Config) *Service {
	if cfg.Node != nil && cfg.Node.Credentials != nil {
		return newKeylessAgent(cfg)
	}
	return newKeyedAgent(cfg)
}

// newService wires the components that all roles have. It does not call r, so the
// role can then be completed with those components.
func newService(cfg Config, r role) *Service {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if len(cfg.Aliases) == 0 {
		cfg.Aliases = addressplan.DefaultPool
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Dial == nil {
		cfg.Dial = etcd.NewDialer().DialContext
	}

	s := &Service{Config: cfg, role: r}
	c := &s.Config // callers may still set fields before Run
	s.network = peernet.New(&c.Env, cfg.Dial, func(ctx context.Context) (*transit.Proxy, error) {
		return transitProxyOf(ctx, r)
	})
	s.network.ProbedRTT = c.probedRTT
	s.network.DialTransit = r.dialTransit
	s.auth = &nodelink.Authenticator{
		Self: c.Self, Credentials: r.Credentials, LookupNode: r.lookupNode,
		Follows: func(cluster, user string) bool { return c.Follows != nil && c.Follows(cluster, user) },
		Now:     func() time.Time { return c.Now() },
	}
	s.holders = &holderDirectory{Config: c}
	s.Keys = GossipKeys{role: r, holders: s.holders}
	s.holderClient = newHolderClient(c, s.network, s.auth, s.holders)
	s.records = &peerstore.Store{
		Env: &c.Env, Authority: r.Authority, Seal: r.Seal,
		OpenAdmin: func(ctx context.Context, ca *pki.Authority) (peerstore.Administrator, error) {
			return c.Administer(ctx, ca)
		},
	}
	s.nodes = &nodepoll.Poller{Env: &c.Env, Auth: s.auth, Network: s.network, Members: c.members}
	s.Decisions = &Decisions{Config: c, role: r, records: s.records, nodes: s.nodes, memory: peerstore.NewMemory()}
	s.Decisions.collect = s.nodes.CollectIntents
	s.tokens = &tokens.Store{Env: &c.Env}
	s.client = &peerclient.Client{
		Env: &c.Env, Network: s.network, Auth: s.auth, Known: c.known,
		ProofCert: r.ProofCert, DialTransit: r.dialTransit, HandleRejection: r.handleRejection,
	}
	s.flows = &nodelink.FlowClient{Auth: s.auth, Dialer: s.network.Dialer(s.network.DialTCP), Open: openFlows}
	s.renewer = &renewal.Scheduler{Env: &c.Env, Network: s.network, Records: s.records, Request: r.renew}
	s.locator = &locate.Locator{Env: &c.Env, Records: s.records, Client: s.client, Network: s.network}
	s.rings = &ringUpdater{Config: c, records: s.records, client: s.client, node: r}
	s.connector = &connector{
		keys: r, node: r, network: s.network, records: s.records, tokens: s.tokens, client: s.client,
		locator: s.locator,
	}
	s.merger = &merger{
		Config: c, node: r, records: s.records, client: s.client, rings: s.rings, connector: s.connector,
		pending: &s.holders.merges,
	}
	s.connector.merger = s.merger
	s.rotator = &keyRotator{Config: c, records: s.records, client: s.client, rings: s.rings, merger: s.merger}
	s.disconnector = &disconnector{
		Config: c, node: r, records: s.records, client: s.client, decisions: s.Decisions, notifyTimeout: notifyTimeout,
	}
	s.paths = &pathChanger{Config: c, node: r, nodes: s.nodes, records: s.records, client: s.client}
	s.api = &server{
		Config: c, keys: r, node: r, network: s.network, records: s.records, tokens: s.tokens, client: s.client,
		locator: s.locator, rings: s.rings, connector: s.connector, verifying: make(chan struct{}, maxVerifying),
		paths: s.paths, merger: s.merger,
	}
	return s
}

// Run serves the API on listener and renews peer certificates until ctx is
// done. It rejects connections until it has read the CA from the local etcd,
// because it has no serving certificate before then.
func (s *Service) Run(ctx context.Context, listener net.Listener) error {
	defer s.flows.Close()
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return s.renewer.RunRechecks(ctx) })
	tasks.Go(func() error { return s.role.run(ctx, s, listener) })
	return tasks.Wait()
}

// Authority returns this cluster's CA, loading it from the local etcd if
// necessary. On a node with its own credentials it returns [castore.ErrNoCAKey].
func (s *Service) Authority(ctx context.Context) (*pki.Authority, error) {
	return s.role.Authority(ctx)
}

// ServingCert returns this node's peering API server certificate, or nil if
// none has been needed yet.
func (s *Service) ServingCert() *x509.Certificate {
	return s.role.ServingCert()
}

// SignServer has the CA holder sign a CSR for a server on this node. It returns
// the certificate and the CA's, as PEM. The certificate covers those of hosts that
// [Holder] allows.
func (s *Service) SignServer(ctx context.Context, request []byte, hosts []string) (cert, ca []byte, err error) {
	own, _, err := s.role.Credentials()
	if err != nil {
		return nil, nil, err
	}
	err = s.holderClient.call(ctx, rpc.MethodSign, signCall{request, hosts}, rpc.Into(&cert))
	return cert, pki.EncodeCert(own), err
}

// CreateToken creates a single-use join token.
func (s *Service) CreateToken(ctx context.Context, o tokens.Options) (tokens.Token, error) {
	if o.TTL == 0 {
		o.TTL = tokens.DefaultTTL
	}
	if o.TTL < tokens.MinTTL || o.TTL > tokens.MaxTTL {
		return tokens.Token{}, fmt.Errorf("invalid token TTL %s: must be between %s and %s",
			o.TTL, tokens.MinTTL, tokens.MaxTTL)
	}
	if err := s.records.CheckEnforceable(ctx, o.Scope); err != nil {
		return tokens.Token{}, err
	}
	local, err := s.role.describe(ctx)
	if err != nil {
		return tokens.Token{}, err
	}
	return local.createToken(ctx, s.tokens, o, "")
}

// Tokens lists the token records. Used and expired tokens are retained for a
// limited time.
func (s *Service) Tokens(ctx context.Context) (records []tokens.Record, err error) {
	return s.tokens.List(ctx)
}

// DeleteToken revokes a token, or returns [tokens.ErrNoToken].
func (s *Service) DeleteToken(ctx context.Context, id string) error {
	return s.tokens.Delete(ctx, id)
}

// Connect connects to the cluster that issued token and to its peers, and
// reports progress. It returns nil only after verifying a round trip in both
// directions. On failure it rolls back, except that failing to connect to the
// issuer's peers, which the error reports, leaves the issuer connected. The
// token is consumed once certificates have been exchanged, even if a later step
// fails.
func (s *Service) Connect(ctx context.Context, token string, o ConnectOptions, report func(Event)) error {
	t, err := tokens.Parse(token)
	if err != nil {
		return err
	}
	if err := o.Path.Check(); err != nil {
		return err
	}
	local, err := s.role.describe(ctx)
	if err != nil {
		return err
	}
	return s.connector.connect(ctx, local, t, o, report)
}

// Disconnect removes a peer and its state, and revokes its etcd user and
// certificate. With a nearby peer it takes under a second, even if the peer is
// unreachable. With force, it does not try to notify the peer, and ignores its
// [declaration.Declaration].
func (s *Service) Disconnect(ctx context.Context, name string, force bool) (Disconnected, error) {
	if err := s.role.checkUndeclared(ctx, name); err != nil && !force {
		return Disconnected{Cluster: name}, err
	}
	return s.disconnector.disconnect(ctx, name, force)
}

// Renew requests a new client certificate from a peer and saves it in the
// peer's record.
func (s *Service) Renew(ctx context.Context, name string) error {
	return s.renewer.Renew(ctx, name)
}

// Problems returns a problem for each peer at which this cluster's
// certificate could not be renewed. With node credentials it also reports a
// missing CA holder and an unfinished rotation of the gossip keys.
func (s *Service) Problems() (all problem.List) {
	return append(s.renewer.Problems(), s.role.problems()...)
}

// Relocate queries a peer's endpoints and updates its record if they have
// changed. A transit peer also learns this cluster's transit addresses. Any agent
// may call it; the first write wins. It also settles an expired [records.PathChange].
func (s *Service) Relocate(ctx context.Context, name string) error {
	ctx, cancel := s.network.WithTimeout(ctx, name, joinTimeout, maintenanceTrips)
	defer cancel()
	return s.role.relocate(ctx, name)
}

// Settle updates a peer's record with its current CIDRs and allocates aliases
// where needed. Any agent may call it. The known record is the one applied on
// this node, and identifies the connection.
func (s *Service) Settle(ctx context.Context, known records.Peer, now identity.ClusterInfo) error {
	return s.role.settle(ctx, known, now)
}

// Restore recreates peer records and users from an agent's copy after etcd has
// lost them. Existing records and newer decisions remain. Any agent may call it.
func (s *Service) Restore(ctx context.Context, peers []records.Peer) error {
	return s.role.restore(ctx, peers)
}

// FinishRestore records that a backup has been restored. Peers that still have
// no record are then told that it lacked them.
func (s *Service) FinishRestore(ctx context.Context) error {
	return s.records.FinishRestore(ctx)
}

// AskChecks asks a peer to run each connectivity check against this cluster
// once, and passes the results to report.
func (s *Service) AskChecks(ctx context.Context, peer records.Peer, report func(peercheck.Check)) error {
	return s.client.RequestNode(ctx, peer, func(l *rpc.Link) error { return s.client.RemoteVerify(ctx, l, false, report) })
}

// AskNodeFlows sends a flow request to an agent of this cluster, at host:port,
// and passes each item of the response to receive. Its errors do not name the
// node.
func (s *Service) AskNodeFlows(
	ctx context.Context, endpoint string, request []byte, receive func(item []byte) error,
) error {
	return s.flows.ReadNode(ctx, endpoint, request, receive)
}

// AskPeerFlows is AskNodeFlows for a peer, any of whose agents responds.
func (s *Service) AskPeerFlows(ctx context.Context, p records.Peer, request []byte, receive func(item []byte) error) error {
	dial := func(ctx context.Context, options ...grpc.DialOption) (*nodelink.Conn, error) {
		return s.client.DialFlows(ctx, p, options...)
	}
	return s.flows.ReadPeer(ctx, p.User+" "+p.Name(), s.RTT(p.Name()), request, receive, dial)
}

// DialEtcdProxy connects to the etcd proxy of a node of this cluster, at host:port.
// With node credentials, no other node can pose as that one.
func (s *Service) DialEtcdProxy(ctx context.Context, node, endpoint string) (net.Conn, error) {
	return s.auth.DialEtcdProxy(ctx, node, endpoint)
}

// StoreDialer returns the dialer for a peer's etcd. It remains valid while the
// record's path does not change.
func (s *Service) StoreDialer(p records.Peer) DialFunc {
	return s.network.Measured(p.Name(), s.client.DialerOf(p, peerclient.ServiceStore))
}

// RTT returns the round-trip time to a peer, or 0 if none has been measured.
func (s *Service) RTT(peer string) time.Duration { return s.network.RTT(peer) }

// TransitGuests returns the guests that the transit port must admit, ordered by ID.
func (s *Service) TransitGuests() []tokens.Guest {
	return s.holders.listGuests()
}

// OwnTransit returns the transit addresses that this cluster advertises.
func (s *Service) OwnTransit() []string {
	return s.holders.ownTransit(s.TransitEndpoints)
}
