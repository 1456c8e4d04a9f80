// Package renewal decides when this cluster's certificates for its peers are renewed, retries
// failed renewals, and reports them as problems.
package renewal

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/problem"
	"causeway/internal/validate"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
)

const (
	// attemptTimeout limits a renewal at a nearby peer, and lookupTimeout a read of its record.
	attemptTimeout = 10 * time.Second
	lookupTimeout  = 3 * time.Second
	// interval is the time between checks for due certificates, which
	// then have a month left. Up to the same again is added as jitter, so that
	// a cluster's nodes do not all renew at once.
	interval = time.Hour
	// firstDelay is the average delay before the first check.
	firstDelay = time.Minute
	// While a renewal has failed, the record is read every recheckInterval, and the
	// pause between attempts doubles within these bounds.
	recheckInterval = time.Second
	firstRetry      = 5 * time.Second
	LastRetry       = 30 * time.Second
)

// Scheduler runs renewals and records their failures.
type Scheduler struct {
	*process.Env
	Network *peernet.Network
	Records *peerstore.Store
	// Request gets a new certificate from a peer, and saves it in the peer's record.
	Request func(ctx context.Context, name string) error

	mu     sync.Mutex
	failed map[string]*failure // by peer
}

// failure is immutable.
type failure struct {
	err error
	// cert is the certificate that was not renewed, or "" if etcd did not respond.
	cert string
	// The next attempt is at retryAt, which is pause after this one.
	retryAt time.Time
	pause   time.Duration
}

// Renew renews this cluster's certificate for a peer now.
func (s *Scheduler) Renew(ctx context.Context, name string) error {
	if err := validate.Name("cluster", name); err != nil {
		return err
	}
	return s.attempt(ctx, name, nil)
}

// attempt renews a certificate and records the result. A retry passes the failure
// that it is for.
func (s *Scheduler) attempt(ctx context.Context, name string, after *failure) error {
	ctx, cancel := s.Network.WithTimeout(ctx, name, attemptTimeout, rtt.Request)
	defer cancel()
	cert, gone := s.certFor(ctx, name)
	err := s.Request(ctx, name)
	if err == nil || gone {
		s.record(name, after, nil)
		return err
	}
	pause := firstRetry
	if after != nil {
		pause = min(2*after.pause, LastRetry)
		cert = cmp.Or(cert, after.cert)
	}
	s.record(name, after, &failure{err, cert, time.Now().Add(pause), pause})
	return err
}

// certFor returns this cluster's certificate for a peer. gone is true if the peer
// certainly needs none.
func (s *Scheduler) certFor(ctx context.Context, name string) (cert string, gone bool) {
	p, found, err := s.Records.Get(ctx, name)
	return p.Cert, err == nil && (!found || p.State == records.Left)
}

// record sets or clears a peer's failure. If old is not nil, it must still be the
// current one.
func (s *Scheduler) record(name string, old, now *failure) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case old != nil && s.failed[name] != old:
	case now == nil:
		delete(s.failed, name)
	case s.failed == nil:
		s.failed = map[string]*failure{name: now}
	default:
		s.failed[name] = now
	}
}

// Problems returns a problem for each peer whose last renewal failed.
func (s *Scheduler) Problems() (all problem.List) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, peer := range slices.Sorted(maps.Keys(s.failed)) {
		all = append(all, problem.New(problem.Certificate, "peer %s: %s", peer, s.failed[peer].err).
			About(problem.Cluster, peer))
	}
	return all
}

// RunRechecks makes each failure end with its cause, until ctx is done.
func (s *Scheduler) RunRechecks(ctx context.Context) error {
	for wait.Sleep(ctx, recheckInterval) {
		s.Recheck(ctx, time.Now())
	}
	return nil
}

// Recheck forgets the failures of certificates that were replaced or are no longer
// needed, and retries the others.
func (s *Scheduler) Recheck(ctx context.Context, now time.Time) {
	s.mu.Lock()
	failed := maps.Clone(s.failed)
	s.mu.Unlock()
	var checks sync.WaitGroup
	for name, f := range failed {
		checks.Go(func() {
			lookup, cancel := context.WithTimeout(ctx, lookupTimeout)
			defer cancel()
			if cert, gone := s.certFor(lookup, name); gone || (cert != "" && f.cert != "" && cert != f.cert) {
				s.record(name, f, nil)
			} else if now.After(f.retryAt) {
				_ = s.attempt(ctx, name, f) // Problems reports the error
			}
		})
	}
	checks.Wait()
}

// Run renews due certificates until ctx is done. Every agent runs it, and
// the first write wins.
func (s *Scheduler) Run(ctx context.Context) error {
	next := time.NewTimer(firstDelay/2 + rand.N(firstDelay))
	defer next.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-next.C:
		}
		s.RenewDue(ctx)
		next.Reset(interval + rand.N(interval))
	}
}

// RenewDue renews the certificates that are due now.
func (s *Scheduler) RenewDue(ctx context.Context) {
	entries, err := s.Store.List(ctx, records.PeersPrefix)
	if err != nil {
		return // reported by the store's status
	}
	for _, e := range entries {
		p, err := records.DecodePeer(e.Key, e.Value)
		if err != nil || p.State == records.Left {
			continue // reported by the watcher of the records
		}
		if cert, err := pki.ParseCert([]byte(p.Cert)); err == nil && pki.Due(cert, s.Now()) {
			if err := s.Renew(ctx, p.Name()); err != nil {
				s.Log.Warn("failed to renew this cluster's certificate for a peer",
					"peer", p.Name(), "until", cert.NotAfter, "error", err)
			}
		}
	}
}
