package workloads

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"causeway/identity/spiffe/svid"
	"causeway/internal/wait"
)

const (
	callTimeout = 10 * time.Second
	// The pause after a failure doubles within these bounds.
	minBackoff, maxBackoff = 250 * time.Millisecond, 15 * time.Second
	// minInterval limits a pod's issuance when its SVIDs are very short, as they
	// are just before the CA expires.
	minInterval = time.Second
	// clockCheckInterval is how soon a step of the clock is noticed, which timers
	// ignore.
	clockCheckInterval = 10 * time.Second
)

// credential is an SVID with its key. It is immutable.
type credential struct {
	Chain   []byte    `json:"chain"` // concatenated DER
	Key     []byte    `json:"key"`   // PKCS #8
	RenewAt time.Time `json:"renewAt"`

	id    string
	certs []*x509.Certificate
}

func (c *credential) expires() time.Time { return c.certs[0].NotAfter }

// due is also true for an SVID that was issued while the clocks were ahead.
func (c *credential) due(now time.Time) bool {
	return !now.Before(c.RenewAt) || now.Before(c.certs[0].NotBefore)
}

// certIssuer obtains, renews and saves X.509 SVIDs.
type certIssuer struct {
	cfg     *Config
	mu      *monitor
	tasks   *sync.WaitGroup
	callers *podRegistry
	trust   *trustStore
	limiter *rate.Limiter

	issued, failed uint64
}

// startRenewing keeps a pod's SVID fresh from its first request on, so that
// half a lifetime remains when the controller fails. The caller must hold mu.
func (s *certIssuer) startRenewing(p *pod) {
	if !p.renewing {
		p.renewing = true
		s.tasks.Go(func() { s.renew(p) })
	}
}

func (s *certIssuer) renew(p *pod) {
	pauses := wait.NewBackoff(minBackoff, maxBackoff)
	for p.ctx.Err() == nil {
		s.mu.Lock()
		current := p.credential
		failed := p.failure != nil
		changed := s.mu.changed
		s.mu.Unlock()
		if current != nil && !failed && !current.due(time.Now()) {
			wait.SleepOrWake(p.ctx, min(time.Until(current.RenewAt), clockCheckInterval), changed)
			continue
		}
		next, err := s.issue(p)
		s.record(p, next, err)
		if err == nil {
			pauses.Reset()
			wait.Sleep(p.ctx, minInterval)
		} else {
			wait.Sleep(p.ctx, pauses.NextBackOff())
		}
	}
}

// issue generates a key and has it signed.
func (s *certIssuer) issue(p *pod) (*credential, error) {
	if err := s.limiter.Wait(p.ctx); err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(p.ctx, callTimeout)
	defer cancel()
	certs, err := s.cfg.Authority.Sign(ctx, p.Pod, csr)
	if err != nil {
		return nil, err
	}
	if len(certs) == 0 || !key.PublicKey.Equal(certs[0].PublicKey) {
		return nil, errors.New("the issued SVID is not for the requested key")
	}
	s.mu.Lock()
	_, err = s.trust.bundles[s.cfg.Cluster].Verify(certs)
	s.mu.Unlock()
	if err != nil { // The CA may be newer than the last poll.
		s.trust.refreshTrust(ctx)
	}
	now := time.Now().Round(0) // Certificates expire by the wall clock.
	c := &credential{Chain: svid.Concat(certs), certs: certs, RenewAt: now.Add(certs[0].NotAfter.Sub(now) / 2)}
	c.Key, err = x509.MarshalPKCS8PrivateKey(key)
	return c, err
}

// record stores the result of an attempt. The old SVID stays after a failure,
// unless the pod is no longer entitled to it.
func (s *certIssuer) record(p *pod, c *credential, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.ctx.Err() != nil {
		return
	}
	defer s.mu.notify()
	if err == nil {
		if c.id, err = s.trust.bundles[s.cfg.Cluster].Verify(c.certs); err != nil {
			err = fmt.Errorf("the issued SVID does not verify against this node's trust bundle: %w", err)
		}
	}
	if err != nil && p.failure == nil {
		s.cfg.Log.Warn("failed to get an SVID; will retry", "pod", p.Namespace+"/"+p.Name, "error", err)
	}
	p.failure = err
	if err != nil {
		s.failed++
		if errors.Is(err, svid.ErrDenied) {
			s.callers.dropCredential(p)
		}
		return
	}
	s.issued++
	p.credential = c
	s.saveCredential(p)
}
