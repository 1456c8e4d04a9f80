package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"strconv"

	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/identity/nodeapi"
)

// credentialsPart obtains this node's etcd credential, and connects to the node
// API, which issues it.
type credentialsPart struct {
	cfg   Config
	log   *slog.Logger
	clock wallclock.Clock

	// keeper is nil on Kubernetes with shared credentials. Without Kubernetes, it
	// then gets the node's first certificate when the cluster migrates.
	keeper *nodecreds.Renewer
	// nodeAPI calls the controller or, without Kubernetes, the CA holder. It is
	// nil unless it is configured.
	nodeAPI *nodeapi.Client
}

func (p *credentialsPart) Start(ctx context.Context, r *runner) (err error) {
	if p.nodeAPI, err = p.cfg.controllerClient(); err != nil {
		return err
	}
	if err := p.obtain(ctx, r); err != nil {
		return errors.Join(err, p.Close())
	}
	return nil
}

func (p *credentialsPart) Close() error {
	if p.nodeAPI != nil && p.nodeAPI.ClientConn != nil {
		p.nodeAPI.Close()
	}
	return nil
}

// obtain waits for this node's first credential, if it needs one.
func (p *credentialsPart) obtain(ctx context.Context, r *runner) (err error) {
	c := p.cfg
	k := &nodecreds.Renewer{
		Files: c.credentialFiles(), Cluster: c.Cluster.Name, Node: c.Node.Name, Claims: c.claims(), Now: p.clock.Now,
		Log: p.log,
	}
	switch {
	case c.nodeCredentials() && c.Kubernetes.Enabled():
		k.Issuer = nodecreds.Client{API: p.nodeAPI}
	case c.nodeCredentials():
		k.Issuer = c.machine()
	case !c.Kubernetes.Enabled():
		k.Issuer = nodecreds.Migration{
			Machine: c.machine(), CAFile: c.KVStore.CAFile, CertFile: c.KVStore.CertFile, KeyFile: c.KVStore.KeyFile,
		}
	default:
		return nil
	}
	p.keeper = k
	r.problems.Register(k.Problems)
	if !c.nodeCredentials() {
		return nil
	}
	if err := k.Obtain(ctx); err != nil || c.Kubernetes.Enabled() {
		return err
	}
	p.nodeAPI, err = c.machine().Connect()
	return err
}

// renewOwn is the peers.Config.RenewOwn of a node with its own credential, whose
// keeper renews on schedule.
func (p *credentialsPart) renewOwn() func(ctx context.Context, now bool) error {
	if !p.cfg.nodeCredentials() {
		return nil
	}
	return func(ctx context.Context, now bool) error {
		if !now {
			return nil
		}
		return p.keeper.Renew(ctx)
	}
}

// nodeCredentials reports whether this node has its own etcd user, and no access to
// the CA key.
func (c *Config) nodeCredentials() bool { return c.NodeCredentials.Enabled }

func (c *Config) credentialFiles() nodecreds.Files {
	return nodecreds.Files(filepath.Join(c.StateDir, "credentials"))
}

func (c *Config) setCredentialDefaults() {
	files := c.credentialFiles()
	n := &c.NodeCredentials
	if !c.Kubernetes.Enabled() {
		// A machine migrates without a change to its configuration.
		n.Enabled = n.Enabled || files.Exist()
		setDefault(&n.JoinTokenFile, "/etc/causeway/join-token")
		if len(n.Endpoints) == 0 {
			for _, endpoint := range c.KVStore.Endpoints {
				n.Endpoints = append(n.Endpoints, net.JoinHostPort(endpointHost(endpoint), strconv.Itoa(nodeapi.Port)))
			}
		}
	}
	if n.Enabled {
		c.KVStore.CAFile, c.KVStore.CertFile, c.KVStore.KeyFile = files.CA(), files.Pair(), files.Pair()
	}
}

func (c *Config) checkNodeCredentials() error {
	n := c.NodeCredentials
	switch kubernetes := c.Kubernetes.Enabled(); {
	case kubernetes && (n.JoinTokenFile != "" || len(n.Endpoints) > 0):
		return errors.New("nodeCredentials: joinTokenFile and endpoints are not used on Kubernetes, " +
			"where the controller issues certificates")
	case kubernetes && n.Enabled && c.NodeAPI == NodeAPIConfig{}:
		return errors.New(
			"nodeCredentials requires the nodeAPI section on Kubernetes, where the controller issues certificates")
	case !kubernetes && n.Enabled && c.WorkloadIdentity.TTL != "" && !c.credentialFiles().Exist():
		return errors.New(
			"workloadIdentity.ttl has no effect with nodeCredentials: set --svid-ttl of clustermesh kvstore instead")
	}
	for _, endpoint := range n.Endpoints {
		if host, port, err := net.SplitHostPort(endpoint); err != nil || host == "" || port == "" {
			return fmt.Errorf("nodeCredentials.endpoints %q: want host:port, such as 192.0.2.1:%d",
				endpoint, nodeapi.Port)
		}
	}
	return nil
}

func (c *Config) machine() nodecreds.Machine {
	return nodecreds.Machine{
		Cluster: c.Cluster.Name, Endpoints: c.NodeCredentials.Endpoints, Files: c.credentialFiles(),
		TokenFile: c.NodeCredentials.JoinTokenFile,
	}
}

// checkFirstStart checks that a node without a credential can get one.
func (c *Config) checkFirstStart() error {
	if c.Kubernetes.Enabled() {
		return nil
	}
	return c.machine().CheckToken(c.Node.Name)
}

func (c *Config) claims() nodecreds.Claims {
	claims := nodecreds.Claims{Addresses: []netip.Addr{c.Node.Address}}
	if c.Node.OtherAddress.IsValid() {
		claims.Addresses = append(claims.Addresses, c.Node.OtherAddress)
	}
	if !c.Cluster.RouteByAddress {
		claims.PodCIDRs = c.Node.PodCIDRs
	}
	return claims
}
