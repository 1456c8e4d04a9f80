package peering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/problem"
	"causeway/internal/validate"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

const (
	// renewInterval is the interval between checks for due certificates, which
	// then have a month left. Up to the same again is added as jitter, so that
	// a cluster's nodes do not all renew at once.
	renewInterval = time.Hour
	// firstRenewDelay is the average delay before the first check.
	firstRenewDelay = time.Minute
	// While a renewal has failed, the record is read every recheckInterval, and the
	// pause between attempts doubles within these bounds.
	recheckInterval                 = time.Second
	firstRenewRetry, lastRenewRetry = 5 * time.Second, 30 * time.Second
)

// renewer schedules renewals and records their failures.
type renewer struct {
	*Config
	network *peernet.Network
	records *peerstore.Store
	// request is the role's [maintainer.renew].
	request func(ctx context.Context, name string) error

	mu     sync.Mutex
	failed map[string]*renewalFailure // by peer
}

// renewalFailure is immutable.
type renewalFailure struct {
	err error
	// cert is the certificate that was not renewed, or "" if etcd did not respond.
	cert string
	// The next attempt is at retryAt, which is pause after this one.
	retryAt time.Time
	pause   time.Duration
}

// renew implements [Service.Renew].
func (r *renewer) renew(ctx context.Context, name string) error {
	if err := validate.Name("cluster", name); err != nil {
		return err
	}
	return r.attempt(ctx, name, nil)
}

// attempt renews a certificate and records the result. A retry passes the failure
// that it is for.
func (r *renewer) attempt(ctx context.Context, name string, after *renewalFailure) error {
	ctx, cancel := r.network.WithTimeout(ctx, name, joinTimeout, rtt.Request)
	defer cancel()
	cert, gone := r.certFor(ctx, name)
	err := r.request(ctx, name)
	if err == nil || gone {
		r.record(name, after, nil)
		return err
	}
	pause := firstRenewRetry
	if after != nil {
		pause = min(2*after.pause, lastRenewRetry)
		cert = cmp.Or(cert, after.cert)
	}
	r.record(name, after, &renewalFailure{err, cert, time.Now().Add(pause), pause})
	return err
}

// certFor returns this cluster's certificate for a peer. gone is true if the peer
// certainly needs none.
func (r *renewer) certFor(ctx context.Context, name string) (cert string, gone bool) {
	p, found, err := r.records.Get(ctx, name)
	return p.Cert, err == nil && (!found || p.State == records.Left)
}

// record sets or clears a peer's failure. If old is not nil, it must still be the
// current one.
func (r *renewer) record(name string, old, now *renewalFailure) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case old != nil && r.failed[name] != old:
	case now == nil:
		delete(r.failed, name)
	case r.failed == nil:
		r.failed = map[string]*renewalFailure{name: now}
	default:
		r.failed[name] = now
	}
}

// problems returns a problem for each peer whose last renewal failed.
func (r *renewer) problems() (all problem.List) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, peer := range slices.Sorted(maps.Keys(r.failed)) {
		all = append(all, problem.New(problem.Certificate, "peer %s: %s", peer, r.failed[peer].err).
			About(problem.Cluster, peer))
	}
	return all
}

// runRechecks makes each failure end with its cause, until ctx is done.
func (r *renewer) runRechecks(ctx context.Context) error {
	for wait.Sleep(ctx, recheckInterval) {
		r.recheck(ctx, time.Now())
	}
	return nil
}

// recheck forgets the failures of certificates that were replaced or are no longer
// needed, and retries the others.
func (r *renewer) recheck(ctx context.Context, now time.Time) {
	r.mu.Lock()
	failed := maps.Clone(r.failed)
	r.mu.Unlock()
	var checks sync.WaitGroup
	for name, f := range failed {
		checks.Go(func() {
			lookup, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			if cert, gone := r.certFor(lookup, name); gone || (cert != "" && f.cert != "" && cert != f.cert) {
				r.record(name, f, nil)
			} else if now.After(f.retryAt) {
				_ = r.attempt(ctx, name, f) // problems reports the error
			}
		})
	}
	checks.Wait()
}

// run renews due certificates until ctx is done. Every agent runs it, and
// the first write wins.
func (r *renewer) run(ctx context.Context) error {
	next := time.NewTimer(firstRenewDelay/2 + rand.N(firstRenewDelay))
	defer next.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-next.C:
		}
		r.renewDue(ctx)
		next.Reset(renewInterval + rand.N(renewInterval))
	}
}

// renewDue renews the certificates that are due now.
func (r *renewer) renewDue(ctx context.Context) {
	entries, err := r.Store.List(ctx, records.PeersPrefix)
	if err != nil {
		return // reported by the store's status
	}
	for _, e := range entries {
		p, err := records.DecodePeer(e.Key, e.Value)
		if err != nil || p.State == records.Left {
			continue // reported by the watcher of the records
		}
		if cert, err := pki.ParseCert([]byte(p.Cert)); err == nil && pki.Due(cert, r.Now()) {
			if err := r.renew(ctx, p.Name()); err != nil {
				r.Log.Warn("failed to renew this cluster's certificate for a peer",
					"peer", p.Name(), "until", cert.NotAfter, "error", err)
			}
		}
	}
}

func (m *recordMaintainer) renew(ctx context.Context, name string) error {
	p, found, err := m.records.Get(ctx, name)
	if err != nil {
		return err
	}
	if !found {
		return fmt.Errorf("unknown peer %s: see clustermesh peers", name)
	}
	if p.RestorePrevious(m.Now()) {
		if err := m.records.Swap(ctx, p); err != nil {
			return err
		}
		m.Log.Warn("this cluster's certificate for a peer is not valid at the current time; using the previous one",
			"peer", name)
		return m.renew(ctx, name)
	}
	request, key, err := pki.NewRequest()
	if err != nil {
		return err
	}
	var resp *rpc.RenewResponse
	err = m.client.Request(ctx, p.Peer, func(l *rpc.Link) (err error) {
		resp, err = l.Renew(ctx, &rpc.RenewRequest{Request: request})
		return err
	})
	if err != nil {
		return err
	}
	pair, err := p.Renewed(resp.GetCertificate(), key, m.Self.Cluster, m.Now())
	if err != nil {
		return fmt.Errorf("the new certificate from cluster %s is invalid: %w", name, err)
	}
	p.KeepPrevious(m.Now())
	p.Cert = string(pair.Cert)
	p.Key = string(pair.Key)
	if err := m.records.Swap(ctx, p); errors.Is(err, kvstore.ErrConflict) {
		return m.renewedByOther(ctx, p)
	} else if err != nil {
		return err
	}
	m.Log.Info("renewed this cluster's certificate for a peer", "peer", name)
	return nil
}

// renewedByOther handles a write conflict: either another agent renewed first,
// or the peer's own renewal changed the record.
func (m *recordMaintainer) renewedByOther(ctx context.Context, tried peerstore.StoredPeer) error {
	now, found, err := m.records.Get(ctx, tried.Name())
	if err != nil || !found || now.User != tried.User {
		return err
	}
	last, err := pki.ParseCert([]byte(now.Cert))
	if err != nil {
		return err
	}
	if !pki.Due(last, m.Now()) {
		return nil
	}
	now.Cert = tried.Cert
	now.Key = tried.Key
	now.Previous = tried.Previous
	return m.records.Swap(ctx, now)
}
