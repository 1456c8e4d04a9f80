package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/clustermesh/table"
	"causeway/identity/pki"
	"causeway/internal/trust/nodeapi"
	"causeway/internal/trust/nodecreds"
	"causeway/internal/trust/svid"
	"causeway/internal/wait"
)

// credentialParts keep this node's etcd credential.
type credentialParts struct {
	// keeper is nil on Kubernetes with shared credentials. Without Kubernetes, it
	// then gets the node's first certificate when the cluster migrates.
	keeper *nodecreds.Keeper
	// mode is the cluster's, once it has been read.
	mode atomic.Pointer[string]
}

// nodeCredentials reports whether this node has its own etcd user, and no access to
// the CA key.
func (c *Config) nodeCredentials() bool { return c.NodeCredentials.Enabled }

func (c *Config) credentialFiles() nodecreds.Files {
	return nodecreds.Files(filepath.Join(c.StateDir, "credentials"))
}

func (c *Config) setCredentialDefaults() {
	files, n := c.credentialFiles(), &c.NodeCredentials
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
		return errors.New("nodeCredentials: joinTokenFile and endpoints are not used on Kubernetes, where the controller issues certificates")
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

// setupCredentials waits for this node's first credential, if it needs one.
func (a *agent) setupCredentials(ctx context.Context) (err error) {
	c := &a.cfg
	k := &nodecreds.Keeper{
		Files: c.credentialFiles(), Cluster: c.Cluster.Name, Node: c.Node.Name, Claims: c.claims(), Now: a.clock.Now,
		Log: a.log,
	}
	switch {
	case c.nodeCredentials() && c.Kubernetes.Enabled():
		k.Issuer = nodecreds.Client{API: a.nodeAPI}
	case c.nodeCredentials():
		k.Issuer = c.machine()
	case !c.Kubernetes.Enabled():
		k.Issuer = nodecreds.Migration{
			Machine: c.machine(), CAFile: c.KVStore.CAFile, CertFile: c.KVStore.CertFile, KeyFile: c.KVStore.KeyFile,
		}
	default:
		return nil
	}
	a.credentials.keeper = k
	a.reconcilers.AskAs(api.ProblemCertificate, k.Problems)
	if !c.nodeCredentials() {
		return nil
	}
	if err := k.Obtain(ctx); err != nil || c.Kubernetes.Enabled() {
		return err
	}
	a.nodeAPI, err = c.machine().Connect()
	return err
}

// keepCredentials returns a context that is canceled when the node has new
// credentials. It must run before anything waits for etcd, which may reject the
// current ones. The returned function stops it, and returns
// [nodecreds.ErrChanged] in that case.
func (a *agent) keepCredentials(ctx context.Context) (context.Context, func() error) {
	ctx, cancel := context.WithCancel(ctx)
	tasks, ctx := errgroup.WithContext(ctx)
	store := a.own().Store
	if a.cfg.nodeCredentials() {
		tasks.Go(func() error { return a.credentials.keeper.Run(ctx, store) })
	}
	tasks.Go(func() error {
		return nodecreds.WatchMode(ctx, store, func(mode string) error {
			if a.credentials.mode.Store(&mode); mode != api.CredentialsMigrating {
				return nil
			}
			return a.migrate(ctx)
		})
	})
	return ctx, func() error { cancel(); return tasks.Wait() }
}

// migrate takes this node's next step away from shared credentials.
func (a *agent) migrate(ctx context.Context) error {
	for k := a.credentials.keeper; k != nil && ctx.Err() == nil; wait.Sleep(ctx, time.Second) {
		if a.cfg.nodeCredentials() {
			if nodecreds.MarkMigrated(ctx, a.own().Store, a.cfg.Node.Name) == nil {
				return nil
			}
		} else if k.Renew(ctx) == nil {
			return nodecreds.ErrChanged
		}
	}
	return nil
}

func (a *agent) credentialsStatus() (out api.OwnCredentials) {
	if mode := a.credentials.mode.Load(); mode != nil {
		out.Mode = *mode
	}
	text, _ := os.ReadFile(a.cfg.KVStore.CertFile) // etcd's status reports a missing file
	if cert, err := pki.ParseCert(text); err == nil {
		out.User, out.Expires = cert.Subject.CommonName, cert.NotAfter
	}
	return out
}

// renewOwn is the peers.Config.RenewOwn of a node with its own credential, whose
// keeper renews on schedule.
func (a *agent) renewOwn() func(ctx context.Context, now bool) error {
	if !a.cfg.nodeCredentials() {
		return nil
	}
	return func(ctx context.Context, now bool) error {
		if !now {
			return nil
		}
		return a.credentials.keeper.Renew(ctx)
	}
}

// signByAddress asks for SVIDs without Kubernetes, where the CA holder finds a pod
// by its address.
type signByAddress struct {
	svid.Authority
	tables *table.Tables
}

func (s signByAddress) Sign(ctx context.Context, pod svid.Pod, csr []byte) ([]*x509.Certificate, error) {
	row, _, ok := s.tables.Endpoints.Get(s.tables.DB.ReadTxn(), s.tables.Endpoints.ByKey(pod.Namespace+"/"+pod.Name))
	if !ok {
		return nil, errors.New("the pod was removed")
	}
	for _, address := range row.Object.Addresses() {
		if address.IsValid() {
			pod.UID = address.String()
		}
	}
	return s.Authority.Sign(ctx, pod, csr)
}
