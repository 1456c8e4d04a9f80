//go:build linux && !client

package daemoncmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"

	"github.com/spf13/pflag"
	"golang.org/x/sync/errgroup"

	"causeway/agent/host/hostgroup"
	"causeway/clustermesh/ca/caholder"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/castore"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity/nodeapi"
	"causeway/identity/pki"
	"causeway/identity/spiffe/federation"
	"causeway/identity/spiffe/svid"
	"causeway/internal/installopt"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/server"
	"causeway/observe/api"
)

// holderFlags configure "clustermesh kvstore" as the CA holder of nodes that do not
// have the CA key.
type holderFlags struct {
	nodeCredentials bool
	// externalIssuer leaves the services to the controller.
	externalIssuer bool
	// inKubernetes is true for an installation's etcd, whose flags follow its options.
	inKubernetes bool
	port         uint16
	// advertise is the host for agents if the listener has none.
	advertise            string
	listen, socket       string
	trustDomain, svidTTL string
	caIssuer             string
	jwt                  svid.JWTSettings
	granularity          string
	federation           federation.Files
}

func (h *holderFlags) add(flags *pflag.FlagSet) {
	flags.BoolVar(&h.nodeCredentials, "node-credentials", false,
		"keep the CA key from nodes, and give each its own etcd user; migrates an existing cluster")
	flags.BoolVar(&h.externalIssuer, "external-issuer", false,
		"with --node-credentials, leave issuing to the Kubernetes controller")
	flags.StringVar(&h.listen, "listen-nodes", "", fmt.Sprintf(
		"`HOST:PORT` of the node API, with --node-credentials (default: --listen-client's host, port %d)",
		nodeapi.Port))
	flags.Uint16Var(&h.port, "holder-port", peering.DefaultHolderPort,
		"TCP `PORT` to which agents forward peering, with --node-credentials")
	flags.StringVar(&h.socket, "admin-socket", api.DefaultAdminSocket,
		"Unix socket `PATH` for commands that need the CA key, with --node-credentials")
	flags.StringVar(&h.trustDomain, "trust-domain", "",
		"with --node-credentials, issue SVIDs in this trust `DOMAIN`, normally CLUSTER.MESH")
	flags.StringVar(&h.granularity, "svid-granularity", "", installopt.ByFlag("svid-granularity").Usage)
	flags.StringVar(&h.federation.Declaration, "federation-file", "", "`FILE` that declares other SPIFFE trust domains")
	flags.StringVar(&h.federation.Listen, "bundle-endpoint", "", "serve the SPIFFE bundle endpoint on `IP:PORT`")
	flags.StringVar(&h.federation.Cert, "bundle-endpoint-cert", "",
		"certificate `FILE` of the bundle endpoint, which selects the profile https_web")
	flags.StringVar(&h.federation.Key, "bundle-endpoint-key", "", "key `FILE` of --bundle-endpoint-cert")
	addJWTFlags(flags, &h.jwt)
	flags.StringVar(&h.svidTTL, "svid-ttl", "", "SVID lifetime, a `DURATION` from 10s to 24h (default 1h)")
	flags.StringVar(&h.caIssuer, "workload-ca-issuer", "",
		"`URL` of the CA that signs a short-lived workload CA: vault://HOST:PORT/MOUNT?OPTIONS")
}

func (c *etcdCerts) checkHolder(cfg server.Config) error {
	c.holder.advertise, _, _ = net.SplitHostPort(cfg.AdvertiseClient)
	host, _, _ := net.SplitHostPort(cmp.Or(withBrackets(c.holder.listen), cfg.ListenClient))
	everywhere := host == "" || net.ParseIP(host).IsUnspecified()
	h := c.holder
	if _, err := parseJWTFlags(h.jwt, h.trustDomain); err != nil {
		return err
	}
	_, ttlErr := svid.ParseTTL(h.svidTTL)
	if _, err := h.newRenewer(nil, nil); err != nil {
		return cli.UsageError("--workload-ca-issuer: %v", err)
	}
	switch serves := h.listen != "" || h.trustDomain != ""; {
	case h.nodeCredentials && c.dir == "":
		return cli.UsageError("--node-credentials requires --pki")
	case !h.nodeCredentials && (serves || h.externalIssuer):
		return cli.UsageError("--listen-nodes, --trust-domain and --external-issuer require --node-credentials")
	case h.externalIssuer && serves:
		return cli.UsageError("--listen-nodes and --trust-domain have no effect with --external-issuer")
	case h.nodeCredentials && !h.externalIssuer && everywhere && h.advertise == "":
		return cli.UsageError("--node-credentials needs an address that agents can reach: give --listen-client a host, " +
			"or set --advertise-client")
	case h.svidTTL != "" && h.trustDomain == "":
		return cli.UsageError("--svid-ttl requires --trust-domain")
	case ttlErr != nil:
		return cli.UsageError("--svid-ttl: %v", ttlErr)
	}
	return h.checkSPIFFE()
}

func (h holderFlags) checkSPIFFE() error {
	if h.trustDomain == "" {
		if h.granularity != "" || h.federation != (federation.Files{}) {
			return cli.UsageError("--svid-granularity, --federation-file and --bundle-endpoint require --trust-domain")
		}
		return nil
	}
	if err := svid.CheckTrustDomain(h.trustDomain); err != nil {
		return cli.UsageError("--trust-domain: %v", err)
	}
	if err := svid.Granularity(h.granularity).Check(); err != nil {
		return cli.UsageError("--svid-granularity: %v", err)
	}
	if _, err := h.federation.Config(nil); err != nil {
		return cli.UsageError("--bundle-endpoint: %v", err)
	}
	return nil
}

// federationConfig declares no domains if there is no file, so that removing the
// flag removes the trust.
func (h holderFlags) federationConfig(store kvstore.Store) *federation.Config {
	cfg, _ := h.federation.Config(store) // checkHolder has checked it.
	if cfg.Declaration == nil {
		cfg.Declaration = func(context.Context) ([]byte, error) { return nil, nil }
	}
	return &cfg
}

// prepareShared writes the shared user and the CA key to etcd. It does not undo
// per-node credentials unless mayRevert is set: a forgotten flag would give the
// key to every old certificate.
func prepareShared(ctx context.Context, root etcd.Config, ca *pki.Authority, mayRevert bool) error {
	// Unlike a request, this fails at once, and with the reason, if etcd is unreachable.
	access, err := etcd.OpenAccess(ctx, root)
	if err != nil {
		return err
	}
	defer access.Close()
	store, err := etcd.Dial(ctx, root)
	if err != nil {
		return err
	}
	defer store.Close()
	mode, err := nodecreds.Mode(ctx, store)
	switch {
	case err != nil:
		return err
	case mode == api.CredentialsPerNode && !mayRevert:
		return errors.New(
			"kvstore: this cluster's nodes have their own credentials: run clustermesh kvstore with --node-credentials")
	}
	if err := castore.PrepareStore(ctx, root, ca); err != nil || !mayRevert || mode == api.CredentialsShared {
		return err
	}
	return store.Delete(ctx, nodecreds.ModeKey)
}

// serveHolder prepares etcd for per-node credentials, calls ready, and serves
// nodes and administrators until ctx ends.
func (c *etcdCerts) serveHolder(ctx context.Context, addr net.Addr, ca *pki.Authority, ready func()) error {
	endpoint, err := dialAddress(addr)
	if err != nil {
		return err
	}
	root := nodecreds.RootConfig([]string{endpoint}, ca)
	store, err := etcd.Dial(ctx, root)
	if err != nil {
		return err
	}
	defer store.Close()
	if err := nodecreds.Prepare(ctx, root, store, c.holder.externalIssuer); err != nil {
		return err
	}
	if c.holder.externalIssuer {
		ready()
		return nil
	}
	log, err := newLogger("")
	if err != nil {
		return err
	}
	listener, err := c.listenNodes(addr)
	if err != nil {
		return err
	}
	defer listener.Close()
	holder := c.newHolder(listener.Addr(), root.Endpoints, ca, store, log)
	cfg := caholder.NodeAPIConfig{
		Holder: holder, Mirror: nodecreds.DirMirror(filepath.Join(c.dir, "revoked")), Log: log,
	}
	if domain := c.holder.trustDomain; domain != "" {
		ttl, _ := svid.ParseTTL(c.holder.svidTTL) // checkHolder has checked it.
		cfg.Federation = c.holder.federationConfig(store)
		jwt, _ := c.holder.jwt.Parse(svid.JWTFlags)
		jwt.Store = &svid.EtcdJWTStore{Etcd: store, Cluster: c.cluster}
		cfg.SVID = &svid.Config{
			JWT:     jwt,
			Cluster: c.cluster, Granularity: svid.Granularity(c.holder.granularity),
			TrustDomain: domain, TTL: ttl, Store: &svid.EtcdStore{Etcd: store, Cluster: c.cluster},
			Etcd: store, Log: log,
		}
	}
	renewer, err := c.holder.newRenewer(store, log)
	if err != nil {
		return err
	}
	if renewer != nil {
		cfg.SVID.Upstream = renewer.Store
	}
	nodes, err := caholder.NewNodeAPI(cfg)
	if err != nil {
		return err
	}
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return nodes.Run(ctx, listener) })
	if renewer != nil {
		tasks.Go(func() error { renewer.Run(ctx); return nil })
	}
	tasks.Go(func() error { return holder.Run(ctx) })
	ready()
	return tasks.Wait()
}

// newHolder returns a CA holder that listens on the node API's IP.
func (c *etcdCerts) newHolder(
	nodeAPI net.Addr, etcd []string, ca *pki.Authority, store kvstore.Store, log *slog.Logger,
) *caholder.Holder {
	ip := nodeAPI.(*net.TCPAddr).IP
	port := strconv.Itoa(int(c.holder.port))
	name, _ := os.Hostname() // It only labels tokens and messages.
	cfg := caholder.Config{
		Cluster: c.cluster, Name: cmp.Or(name, "kvstore"), Authority: ca, Store: store, Endpoints: etcd,
		NodeCredentials: true, Socket: c.holder.socket, Log: log,
		Listen: func(ctx context.Context) (net.Listener, error) {
			return new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(ip.String(), port))
		},
	}
	if c.dir == hostgroup.PKIDir {
		cfg.ExtendJoinToken = hostgroup.Invite
	}
	if ip.IsUnspecified() {
		cfg.Advertise = net.JoinHostPort(c.holder.advertise, port)
	}
	return caholder.New(cfg)
}

func (c *etcdCerts) listenNodes(etcd net.Addr) (net.Listener, error) {
	address := withBrackets(c.holder.listen)
	if address == "" {
		at, err := netip.ParseAddrPort(etcd.String())
		if err != nil {
			return nil, err
		}
		address = net.JoinHostPort(at.Addr().String(), strconv.Itoa(nodeapi.Port))
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("kvstore: node API: %w: set --listen-nodes to a free local address", err)
	}
	return listener, nil
}
