package workloads

import (
	"context"
	"strings"
	"sync"
	"time"

	"causeway/identity/spiffe/svid"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/observe/api"
)

// peersInterval is how soon a connect or disconnect is noticed.
const peersInterval = time.Second

// trustStore keeps the bundles of this cluster, its peers and foreign domains
// current, and invalidates the SVIDs that a change outdates.
type trustStore struct {
	cfg      *Config
	mu       *monitor
	tasks    *sync.WaitGroup
	problems *problemSet
	callers  *podRegistry
	// refreshing keeps an older response from replacing a newer one.
	refreshing sync.Mutex

	bundles map[string]svid.Bundle // by cluster, including this one, or by foreign key
	latest  svid.Trust             // the authority's last response
	// domain is this cluster's trust domain. The next four are explained in domains.go.
	domain      string
	federation  svid.Federation
	peerDomains map[string]string // the valid ones of federation
	foreign     []api.FederatedDomain
	published   map[string][]byte // each peer's bundle as it is in its etcd
}

// pollTrust polls this cluster's bundle until ctx ends.
func (s *trustStore) pollTrust(ctx context.Context) {
	retries := wait.NewBackoff(minBackoff, maxBackoff)
	for ctx.Err() == nil {
		healthy := s.refreshTrust(ctx)
		s.mu.Lock()
		pause := svid.PollInterval(s.latest.TTL)
		s.mu.Unlock()
		if healthy {
			retries.Reset()
		} else {
			pause = min(pause, retries.NextBackOff())
		}
		wait.Sleep(ctx, pause)
	}
}

// refreshTrust reads the CA's state, and reports whether it can issue SVIDs. The
// last bundle stays if the authority has none.
func (s *trustStore) refreshTrust(ctx context.Context) bool {
	s.refreshing.Lock()
	defer s.refreshing.Unlock()
	limited, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	trust, err := s.cfg.Authority.Trust(limited)
	if err == nil {
		err = s.checkOwnDomain(trust.Bundle.Domain)
	}
	if ctx.Err() != nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	problem := trust.Problem
	if err != nil {
		problem = err.Error()
	} else {
		s.latest = trust
		if len(trust.Bundle.Roots) > 0 {
			s.domain = trust.Bundle.Domain
			if len(trust.Bundle.JWTKeys) == 0 && trust.JWTProblem != "" { // This replica could not read them.
				trust.Bundle.JWTKeys = s.bundles[s.cfg.Cluster].JWTKeys
			}
			s.setBundle(s.cfg.Cluster, trust.Bundle)
		}
	}
	if err == nil {
		s.applyFederation(trust.Federation)
		s.callers.renewOutdatedNames(trust.NameDigests)
	}
	if problem != "" {
		problem = "SVIDs cannot be issued or renewed: " + problem
	}
	s.problems.setDetail("authority", problem)
	if problem != "" { // It is likely to have the same cause.
		trust.JWTProblem = ""
	}
	s.problems.setDetail("jwt", trust.JWTProblem)
	return problem == ""
}

// setBundle stores a cluster's bundle. The caller must hold mu.
func (s *trustStore) setBundle(cluster string, b svid.Bundle) {
	if s.bundles[cluster].Equal(b) {
		return
	}
	s.bundles[cluster] = b
	if cluster == s.cfg.Cluster {
		s.callers.dropUntrusted(b)
	}
	s.saveBundles()
	s.mu.notify()
}

// watchPeers watches each peer's bundle for as long as the peer is connected.
func (s *trustStore) watchPeers(ctx context.Context) {
	type watch struct {
		etcd   kvstore.Store
		cancel context.CancelFunc
	}
	watches := map[string]watch{}
	for ; ctx.Err() == nil; wait.Sleep(ctx, peersInterval) {
		peers := s.cfg.Peers()
		for name, w := range watches {
			if peers[name] != w.etcd {
				w.cancel()
				delete(watches, name)
				s.forgetPublished(name)
			}
		}
		if ctx.Err() != nil { // A stopping agent closes its peers' connections.
			return
		}
		s.pruneBundles(peers)
		for name, etcd := range peers {
			if _, ok := watches[name]; !ok {
				watching, cancel := context.WithCancel(ctx)
				watches[name] = watch{etcd, cancel}
				s.tasks.Go(func() { s.watchPeer(watching, name, etcd) })
			}
		}
	}
}

func (s *trustStore) pruneBundles(peers map[string]kvstore.Store) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for cluster := range s.bundles {
		if cluster != s.cfg.Cluster && peers[cluster] == nil && !strings.HasPrefix(cluster, foreignPrefix) {
			delete(s.bundles, cluster)
			s.saveBundles()
			s.mu.notify()
		}
	}
}

// watchPeer keeps the last valid bundle if the key is deleted or invalid, so that
// a peer's wiped etcd does not break mTLS. It applies at most one change per
// peersInterval, because each is written to disk and sent to every pod.
func (s *trustStore) watchPeer(ctx context.Context, cluster string, etcd kvstore.Store) {
	key := svid.BundleKey(cluster)
	var latest *kvstore.Event
	var pause <-chan time.Time
	for batches := etcd.Watch(ctx, key); ; {
		select {
		case batch, open := <-batches:
			if !open {
				return
			}
			for _, event := range batch.Events {
				if event.Key == key {
					latest = &event
				}
			}
		case <-pause:
			pause = nil
		}
		if latest != nil && pause == nil {
			s.acceptPeerBundle(ctx, cluster, *latest)
			latest = nil
			pause = time.After(peersInterval)
		}
	}
}

func (s *trustStore) acceptPeerBundle(ctx context.Context, cluster string, event kvstore.Event) {
	if event.Kind == kvstore.EventDelete {
		s.forgetPublished(cluster)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() == nil { // Otherwise it was disconnected meanwhile.
		s.published[cluster] = event.Value
		s.judgePeerBundle(cluster, event.Value)
	}
}

func (s *trustStore) forgetPublished(cluster string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.published, cluster)
	s.problems.clear("peer " + cluster)
}
