package peers

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/agent/api"
	"causeway/clustermesh/peering"
	"causeway/identity/pki"
)

// certInterval is how often this node checks whether its certificate is due.
// Package peering renews the certificates for peers.
const certInterval = time.Hour

// Certificate names, as in api.Cert. A certificate for a peer is named "peer
// NAME".
const (
	certCA      = "authority"
	certAgent   = "agent"
	certPeering = "peering"
	certPeer    = "peer "
)

// Certs lists the certificates that this node uses and renews the node's own.
type Certs struct {
	cfg Config

	mu      sync.Mutex
	problem string // last error from renewing this node's certificate
}

// Run renews this node's certificate before it expires, until ctx is done.
func (c *Certs) Run(ctx context.Context) error {
	tick := time.NewTicker(certInterval)
	defer tick.Stop()
	for {
		if err := c.renewOwn(ctx, false); err != nil && ctx.Err() == nil {
			c.cfg.Log.Warn("failed to renew this node's etcd client certificate", "error", err)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// renewOwn issues a new certificate for this node if the current one is due, or
// if now is true. It signs with the cluster's CA key from etcd, unless RenewOwn
// is set. The etcd client picks up the new files by itself.
func (c *Certs) renewOwn(ctx context.Context, now bool) (err error) {
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.problem = ""
		if err != nil && ctx.Err() == nil {
			c.problem = "cannot renew this node's etcd client certificate: " + err.Error()
		}
	}()
	if c.cfg.RenewOwn != nil {
		return c.cfg.RenewOwn(ctx, now)
	}
	leaf, err := readCert(c.cfg.CertFile)
	if err != nil {
		return err
	}
	if !now && !pki.Due(leaf, c.cfg.Now()) {
		return nil
	}
	authority, err := c.cfg.Peering.Authority(ctx)
	if err != nil {
		return err
	}
	if err := leaf.CheckSignatureFrom(authority.Cert); err != nil {
		return fmt.Errorf("%s was not issued by the cluster's CA and must be renewed externally: %w",
			c.cfg.CertFile, err)
	}
	pair, err := authority.Issue(pki.Request{User: leaf.Subject.CommonName}, c.cfg.Now())
	if err != nil {
		return err
	}
	if err := pki.WriteFiles(c.cfg.CertFile, c.cfg.KeyFile, pair); err != nil {
		return err
	}
	c.cfg.Log.Info("renewed this node's etcd client certificate", "file", c.cfg.CertFile)
	return nil
}

func readCert(file string) (*x509.Certificate, error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	cert, err := pki.ParseCert(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return cert, nil
}

// Problems returns the problems with certificates that no peer status includes.
func (c *Certs) Problems() (all []string) {
	c.mu.Lock()
	problem := c.problem
	c.mu.Unlock()
	if problem != "" {
		all = append(all, problem)
	}
	for _, ch := range c.cfg.Channels.OfPeers() {
		if text := revocationProblem(ch.Peer(), c.cfg.Now()); text != "" {
			all = append(all, text)
		}
	}
	return all
}

// certReplaceGrace is how long the replacement of a certificate at a peer may take.
const certReplaceGrace = 5 * time.Second

// revocationProblem reports that a revoked node still has access to a peer.
func revocationProblem(p peering.Peer, now time.Time) string {
	switch {
	case p.Exposed.IsZero():
		return ""
	case p.Access == peering.AccessFull:
		return fmt.Sprintf("peer %[1]s: a revoked node keeps its access, because %[1]s runs an older release: "+
			"upgrade %[1]s, or disconnect and reconnect it", p.Name())
	case now.Sub(p.Exposed) < certReplaceGrace:
		return ""
	}
	return fmt.Sprintf("peer %s: a revoked node keeps its access until the peer has replaced this "+
		"cluster's certificate, which is retried: see clustermesh troubleshoot", p.Name())
}

// List returns all certificates.
func (c *Certs) List() []api.Cert {
	out := []api.Cert{}
	add := func(name, file string, cert *x509.Certificate, renews bool) {
		out = append(out, c.describe(name, file, cert, renews))
	}
	if ca, err := readCert(c.cfg.CAFile); err == nil {
		add(certCA, c.cfg.CAFile, ca, false)
	}
	if leaf, err := readCert(c.cfg.CertFile); err == nil {
		add(certAgent, c.cfg.CertFile, leaf, true)
	}
	if leaf := c.cfg.Peering.ServingCert(); leaf != nil {
		add(certPeering, "", leaf, true)
	}
	for _, ch := range c.cfg.Channels.OfPeers() {
		record := ch.Peer()
		if ca, err := pki.ParseCert([]byte(record.Authority)); err == nil {
			add("authority of "+ch.Cluster, c.cfg.file(ch.Cluster, peerCAFile), ca, false)
		}
		if leaf, err := pki.ParseCert([]byte(record.Cert)); err == nil {
			add(certPeer+ch.Cluster, c.cfg.file(ch.Cluster, peerCertFile), leaf, true)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range out {
		if out[i].Name == certAgent {
			out[i].Problem = c.problem
		}
	}
	return out
}

func (c *Certs) describe(name, file string, cert *x509.Certificate, renews bool) api.Cert {
	now := c.cfg.Now()
	out := api.Cert{
		Name: name, User: cert.Subject.CommonName, Issuer: cert.Issuer.CommonName,
		Fingerprint: pki.FingerprintOf(cert).String(),
		NotBefore:   cert.NotBefore, NotAfter: cert.NotAfter, File: file, State: "valid",
	}
	if renews {
		out.Renews = cert.NotAfter.Add(-cert.NotAfter.Sub(cert.NotBefore) / 3)
	}
	switch {
	case now.After(cert.NotAfter):
		out.State = "expired"
	case now.Before(cert.NotBefore):
		out.State = "not valid yet"
	case pki.Due(cert, now):
		out.State = "expires soon"
	}
	return out
}

// Rotate immediately renews the named certificate, or all renewable ones if name
// is empty.
func (c *Certs) Rotate(ctx context.Context, name string) error {
	var errs []error
	found := name == ""
	if name == "" || name == certAgent {
		found = true
		errs = append(errs, c.renewOwn(ctx, true))
	}
	// In parallel, so that dead peers do not use up the caller's deadline.
	peers := c.cfg.Channels.OfPeers()
	failures := make([]error, len(peers))
	var renewals sync.WaitGroup
	for i, ch := range peers {
		if name == "" || name == ch.Cluster || name == certPeer+ch.Cluster {
			found = true
			renewals.Go(func() {
				if err := c.cfg.Peering.Renew(ctx, ch.Cluster); err != nil {
					failures[i] = fmt.Errorf("at cluster %s: %w", ch.Cluster, err)
				}
			})
		}
	}
	renewals.Wait()
	errs = append(errs, failures...)
	if !found {
		names := append([]string{certAgent}, c.cfg.Channels.Names()...)
		slices.Sort(names)
		return api.Missing("no renewable certificate is named %q; choose from: %s", name, strings.Join(names, ", "))
	}
	return errors.Join(errs...)
}
