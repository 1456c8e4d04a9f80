package federation

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/spiffebundle"
	spiffefederation "github.com/spiffe/go-spiffe/v2/federation"
	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/svid"
	"causeway/internal/connlimit"
)

// The endpoint is unauthenticated, as the standard requires.
const (
	maxConnections = 256
	requestTimeout = 10 * time.Second
)

// refreshHint lets a client poll five times before a new root signs, which takes
// at least half an SVID's lifetime.
func refreshHint(ttl time.Duration) time.Duration {
	return min(max(ttl/10, time.Second), defaultRefresh)
}

// GetBundleForTrustDomain implements [spiffebundle.Source] for this cluster's
// trust domain.
func (f *Federator) GetBundleForTrustDomain(domain spiffeid.TrustDomain) (*spiffebundle.Bundle, error) {
	own, err := svid.DecodeBundle(domain.Name(), f.lastState().Own)
	if err != nil {
		return nil, fmt.Errorf("the bundle is not known yet: %w", err)
	}
	bundle, err := own.SPIFFE()
	if err != nil {
		return nil, err
	}
	bundle.SetRefreshHint(refreshHint(f.own.TTL))
	return bundle, nil
}

// renewCertificate gets a certificate each time, so that the endpoint follows a
// replaced CA or Secret. After a failure the previous one stays.
func (f *Federator) renewCertificate(ctx context.Context) {
	cert, err := f.newCertificate(ctx)
	if err == nil {
		f.mu.Lock()
		f.cert = cert
		f.mu.Unlock()
	}
	if f.cfg.WebCertificate != nil { // The issuer reports its own failures.
		f.report("certificate", "the bundle endpoint's certificate cannot be renewed", err)
	}
}

func (f *Federator) newCertificate(ctx context.Context) (*tls.Certificate, error) {
	if f.cfg.WebCertificate == nil {
		return f.issuer.EndpointCertificate()
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	cert, err := f.cfg.WebCertificate(ctx)
	if err == nil && cert.Leaf != nil && f.own.Now().After(cert.Leaf.NotAfter) {
		err = fmt.Errorf("it expired at %s", cert.Leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	return &cert, err
}

func (f *Federator) certificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	f.mu.Lock()
	cert := f.cert
	f.mu.Unlock()
	switch {
	case cert != nil:
		return cert, nil
	case f.cfg.WebCertificate == nil: // The CA may have been read since the last attempt.
		return f.issuer.EndpointCertificate()
	}
	return nil, errors.New("the bundle endpoint has no certificate")
}

// serve runs the bundle endpoint until ctx ends or it fails.
func (f *Federator) serve(ctx context.Context) {
	const effect = "the bundle endpoint is not served"
	listener, err := nodeapi.Listen(ctx, f.cfg.Listen) // Replicas on one node share the port.
	f.report("endpoint", effect, err)
	if err != nil {
		return
	}
	if err := f.serveOn(ctx, listener); ctx.Err() == nil {
		f.report("endpoint", effect, err)
	}
}

func (f *Federator) serveOn(ctx context.Context, listener net.Listener) error {
	defer listener.Close()
	handler, err := spiffefederation.NewHandler(spiffeid.RequireTrustDomainFromString(f.own.TrustDomain), f)
	if err != nil {
		return err
	}
	server := &http.Server{
		Handler: handler, ReadTimeout: requestTimeout, WriteTimeout: requestTimeout, MaxHeaderBytes: 16 << 10,
		ErrorLog: slog.NewLogLogger(f.own.Log.Handler(), slog.LevelDebug),
	}
	server.SetKeepAlivesEnabled(false)
	defer context.AfterFunc(ctx, func() { server.Close() })()
	config := &tls.Config{GetCertificate: f.certificate, MinVersion: tls.VersionTLS12}
	return server.Serve(tls.NewListener(connlimit.Listener(listener, maxConnections), config))
}
