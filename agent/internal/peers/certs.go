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

	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/observe/api"
)

const (
	// certInterval is how often this node checks its certificates. It is short
	// because a corrected clock can invalidate them at any time. Package peering
	// renews the certificates for peers on schedule.
	certInterval = 2 * time.Second
	// The pause after a failure doubles up to maxCertRetry.
	maxCertRetry = 30 * time.Second
)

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

	renewing sync.Mutex // serializes writes to the files

	renewal problem.Failure // of this node's certificate
}

// Run renews this node's certificate before it expires, until ctx is done.
func (c *Certs) Run(ctx context.Context) error {
	for pause := certInterval; ; {
		own := c.renewOwn(ctx, false)
		switch err := errors.Join(own, c.renewPostdated(ctx)); {
		case err == nil:
			pause = certInterval
		case pause == certInterval && ctx.Err() == nil:
			c.cfg.Log.Warn("failed to renew a certificate; will retry", "error", err)
			fallthrough
		default:
			pause = min(2*pause, maxCertRetry)
		}
		if !wait.Sleep(ctx, pause) {
			return nil
		}
	}
}

// renewPostdated replaces the certificates for peers that were issued while the
// clocks were ahead.
func (c *Certs) renewPostdated(ctx context.Context) (errs error) {
	now := c.cfg.Now()
	for _, ch := range c.cfg.Channels.OfPeers() {
		record := ch.Peer()
		if record.Previous == nil {
			continue // nothing valid could authenticate the request
		}
		previous := pki.Pair{Cert: []byte(record.Previous.Cert), Key: []byte(record.Previous.Key)}
		if pki.PrefersPrevious([]byte(record.Cert), previous, now) {
			errs = errors.Join(errs, c.cfg.Peering.Renew(ctx, ch.Cluster))
		}
	}
	return errs
}

// renewOwn issues a new certificate for this node if the current one is due, or
// if now is true. It signs with the cluster's CA key from etcd, unless RenewOwn
// is set. The etcd client picks up the new files by itself.
func (c *Certs) renewOwn(ctx context.Context, now bool) (err error) {
	defer func() {
		if ctx.Err() != nil {
			c.renewal.Set(nil)
			return
		}
		c.renewal.Set(err)
	}()
	if c.cfg.RenewOwn != nil {
		return c.cfg.RenewOwn(ctx, now)
	}
	c.renewing.Lock()
	defer c.renewing.Unlock()
	leaf, err := c.usableCert()
	if err != nil {
		return err
	}
	if !now && leaf.NotAfter.Equal(c.caExpiry()) && pki.ValidAt(leaf, c.cfg.Now()) {
		return nil // a new one would not last longer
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
	if err := c.try(ctx, leaf, pair); err != nil {
		return err
	}
	if err := pki.KeepPrevious(c.cfg.CertFile, c.cfg.KeyFile, c.cfg.Now()); err != nil {
		return err
	}
	if err := pki.WriteFiles(c.cfg.CertFile, c.cfg.KeyFile, pair); err != nil {
		return err
	}
	c.cfg.Log.Info("renewed this node's etcd client certificate", "file", c.cfg.CertFile)
	return nil
}

// usableCert returns this node's certificate. If a renewal under a wrong clock has
// left an invalid one, it first restores the previous one.
func (c *Certs) usableCert() (*x509.Certificate, error) {
	leaf, err := readCert(c.cfg.CertFile)
	if err != nil || pki.ValidAt(leaf, c.cfg.Now()) {
		return leaf, err
	}
	restored, err := pki.RestorePrevious(c.cfg.CertFile, c.cfg.KeyFile, c.cfg.Now())
	if err != nil || !restored {
		return leaf, err
	}
	c.cfg.Log.Warn("this node's etcd client certificate is not valid at the current time; using the previous one")
	return readCert(c.cfg.CertFile)
}

// caExpiry returns zero if the CA certificate is unreadable.
func (c *Certs) caExpiry() (t time.Time) {
	if ca, err := readCert(c.cfg.CAFile); err == nil {
		t = ca.NotAfter
	}
	return t
}

// try checks that etcd accepts a new certificate. It is dated by this node's clock,
// and would lock the node out if that is wrong.
func (c *Certs) try(ctx context.Context, old *x509.Certificate, pair pki.Pair) error {
	if c.cfg.TryCert == nil {
		return nil
	}
	err := c.cfg.TryCert(ctx, pair)
	now := c.cfg.Now()
	switch {
	case err == nil:
		return nil
	case c.cfg.Channels.Own().Store.Status().Connected:
		return fmt.Errorf("etcd rejects a certificate issued at %s by this node's clock, so the current one stays "+
			"in use: check the clocks of this node and of etcd: %w", now.UTC().Format(time.RFC3339), err)
	case !pki.ValidAt(old, now):
		return nil // etcd may be down, and there is nothing to lose
	}
	return fmt.Errorf("etcd must accept the new certificate first: %w", err)
}

// clockProblems reports this node's certificates that are not valid yet. etcd's own
// error does not tell that from expiry.
func (c *Certs) clockProblems() (all problem.List) {
	now := c.cfg.Now()
	for _, one := range []struct{ name, file, fix string }{
		{"the cluster's CA", c.cfg.CAFile, "replace the CA"},
		{"this node's etcd client certificate", c.cfg.CertFile, "give the node a new certificate"},
	} {
		if cert, err := readCert(one.file); err == nil && now.Before(cert.NotBefore) {
			all = append(all, problem.New(problem.Certificate, "%s %s", one.name, validityProblem(cert, now)).
				Fix("correct this clock or, if the issuer's was ahead, %s", one.fix))
		}
	}
	return all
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
func (c *Certs) Problems() problem.List {
	all := slices.Concat(c.clockProblems(), c.renewal.Report(renewalProblem))
	for _, ch := range c.cfg.Channels.OfPeers() {
		all = append(all, revocationProblem(ch.Peer(), c.cfg.Now())...)
	}
	return all
}

func renewalProblem(err error) problem.Problem {
	return problem.New(problem.Certificate, "cannot renew this node's etcd client certificate: %v", err)
}

// certReplaceGrace is how long the replacement of a certificate at a peer may take.
const certReplaceGrace = 5 * time.Second

// revocationProblem reports that a revoked node still has access to a peer.
func revocationProblem(p records.Peer, now time.Time) problem.List {
	if p.Exposed.IsZero() || now.Sub(p.Exposed) < certReplaceGrace {
		return nil
	}
	return problem.List{problem.New(problem.Certificate,
		"peer %s: a revoked node keeps its access until the peer has replaced this cluster's "+
			"certificate, which is retried", p.Name()).
		Fix("see clustermesh troubleshoot").
		About(problem.Cluster, p.Name()).
		Began(p.Exposed)}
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
	failure := c.renewal.Err()
	for i := range out {
		if out[i].Name == certAgent && failure != nil {
			out[i].Problem = renewalProblem(failure).Message()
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
		if renews {
			out.Renews = now
		}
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
