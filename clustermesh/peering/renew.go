package peering

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"causeway/identity/pki"
	"causeway/kvstore"
)

const (
	// renewEvery is the interval between checks for due certificates, which
	// then have a month left. Up to the same again is added as jitter, so that
	// a cluster's nodes do not all renew at once.
	renewEvery = time.Hour
	// renewSoon is the average delay before the first check.
	renewSoon = time.Minute
)

// renewals records failed renewals.
type renewals struct {
	mu       sync.Mutex
	problems map[string]string // by peer
}

func (r *renewals) set(peer string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.problems == nil {
		r.problems = map[string]string{}
	}
	delete(r.problems, peer)
	if err != nil {
		r.problems[peer] = err.Error()
	}
}

// Problems returns one sentence for each peer at which this cluster's
// certificate could not be renewed. With node credentials it also reports a
// missing CA holder and an unfinished rotation of the gossip keys.
func (s *Service) Problems() (all []string) {
	s.renewals.mu.Lock()
	defer s.renewals.mu.Unlock()
	for _, peer := range slices.Sorted(maps.Keys(s.renewals.problems)) {
		all = append(all, fmt.Sprintf("peer %s: %s", peer, s.renewals.problems[peer]))
	}
	if s.delegates() {
		all = append(all, s.holders.problems()...)
	}
	return all
}

// renewAll renews due certificates until ctx is done. Every agent runs it, and
// the first write wins.
func (s *Service) renewAll(ctx context.Context) error {
	next := time.NewTimer(renewSoon/2 + rand.N(renewSoon))
	defer next.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-next.C:
		}
		s.renewDue(ctx)
		next.Reset(renewEvery + rand.N(renewEvery))
	}
}

// renewDue renews the certificates that are due now.
func (s *Service) renewDue(ctx context.Context) {
	entries, err := s.Store.List(ctx, PeersPrefix)
	if err != nil {
		return // reported by the store's status
	}
	for _, e := range entries {
		p, err := DecodePeer(e.Key, e.Value)
		if err != nil || p.State == Left {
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

// Renew requests a new client certificate from a peer and saves it in the
// peer's record.
func (s *Service) Renew(ctx context.Context, name string) error {
	err := s.renew(ctx, name)
	s.renewals.set(name, err)
	return err
}

func (s *Service) renew(ctx context.Context, name string) error {
	if err := checkClusterName(name); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if s.delegates() {
		return s.askHolder(ctx, methodRenew, name, nil)
	}
	p, found, err := s.record(ctx, name)
	if err != nil {
		return err
	}
	if !found {
		return fmt.Errorf("unknown peer %s: see clustermesh peers", name)
	}
	request, key, err := pki.NewRequest()
	if err != nil {
		return err
	}
	var answer *RenewResponse
	err = s.ask(ctx, p.Peer, func(l *link) (err error) {
		answer, err = l.Renew(ctx, &RenewRequest{Request: request})
		return err
	})
	if err != nil {
		return err
	}
	pair, err := p.renewed(answer.GetCertificate(), key, s.Self.Cluster, s.Now())
	if err != nil {
		return fmt.Errorf("the new certificate from cluster %s is invalid: %w", name, err)
	}
	p.Cert, p.Key = string(pair.Cert), string(pair.Key)
	if err := s.swap(ctx, p); errors.Is(err, kvstore.ErrConflict) {
		return s.renewedByOther(ctx, p)
	} else if err != nil {
		return err
	}
	s.Log.Info("renewed this cluster's certificate for a peer", "peer", name)
	return nil
}

// issued checks a certificate that the peer has signed for key.
func (p *Peer) issued(cert, key []byte, cluster string, now time.Time) (pki.Pair, error) {
	authority, err := pki.ParseAuthorityCert([]byte(p.Authority))
	if err != nil {
		return pki.Pair{}, err
	}
	leaf, err := checkSigned(cert, authority, cluster, now)
	if err != nil {
		return pki.Pair{}, err
	}
	pair := pki.Pair{Cert: certPEM(leaf.Raw), Key: key}
	_, err = pair.TLS()
	return pair, err
}

// renewed is like issued, but also requires the same user, because the peer's
// etcd knows only that one.
func (p *Peer) renewed(cert, key []byte, cluster string, now time.Time) (pki.Pair, error) {
	got := userIn(string(cert))
	if of, _ := pki.ClusterOf(got); of == cluster && got != p.OwnUser() { // issued rejects other users
		return pki.Pair{}, fmt.Errorf("it is for user %s instead of %s", got, p.OwnUser())
	}
	return p.issued(cert, key, cluster, now)
}

// OwnUser returns this cluster's user in the peer's etcd.
func (p *Peer) OwnUser() string { return userIn(p.Cert) }

func userIn(cert string) string {
	leaf, err := pki.ParseCert([]byte(cert))
	if err != nil {
		return ""
	}
	return leaf.Subject.CommonName
}

// renewedByOther handles a write conflict: either another agent renewed first,
// or the peer's own renewal changed the record.
func (s *Service) renewedByOther(ctx context.Context, tried stored) error {
	now, found, err := s.record(ctx, tried.Name())
	if err != nil || !found || now.User != tried.User {
		return err
	}
	last, err := pki.ParseCert([]byte(now.Cert))
	if err != nil {
		return err
	}
	if !pki.Due(last, s.Now()) {
		return nil
	}
	now.Cert, now.Key = tried.Cert, tried.Key
	return s.swap(ctx, now)
}
