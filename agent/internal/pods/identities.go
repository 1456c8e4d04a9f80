package pods

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
)

// identityTimeout limits how long a new endpoint waits for etcd to allocate its
// identity.
var identityTimeout = 5 * time.Second // a variable for tests

// knownIdentityTimeout replaces it if another node in the cluster already uses
// the labels.
const knownIdentityTimeout = time.Second

// releaseTimeout limits the etcd request that releases an identity. The agent
// retries later.
const releaseTimeout = 5 * time.Second

// reallocateTimeout limits the wait for a restored endpoint's new identity after
// the cluster ID has changed.
const reallocateTimeout = 2 * time.Second

var errNoIdentity = errors.New("cannot allocate an identity")

// identitySource acquires and releases the pods' identities, and keeps working
// for known label sets while etcd is unavailable.
type identitySource struct {
	allocator *identity.Allocator
	tables    *table.Tables
	node      identity.Node
	// unavailable is [Config.Away].
	unavailable func() bool
	log         *slog.Logger
}

// allocate returns the identity for labels, from etcd or, while that is
// unavailable, from the tables. The timeout is shorter if that fallback exists.
func (s *identitySource) allocate(ctx context.Context, labels identity.Labels) (identity.Number, error) {
	timeout := identityTimeout
	t := s.tables
	known, isKnown := t.IdentityOf(t.DB.ReadTxn(), s.node.Cluster, labels)
	if isKnown && s.isAway() {
		return s.allocator.Adopt(ctx, labels, known) // a request would only time out
	}
	if isKnown {
		timeout = min(timeout, knownIdentityTimeout)
	}
	request, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	number, err := s.allocator.Allocate(request, labels)
	if err == nil {
		return number, nil
	}
	if !isKnown { // A starting agent may have restored its last known state meanwhile.
		known, isKnown = t.IdentityOf(t.DB.ReadTxn(), s.node.Cluster, labels)
	}
	if isKnown {
		return s.allocator.Adopt(ctx, labels, known)
	}
	return 0, fmt.Errorf("%w for labels %q: %w (only label sets already in use work without etcd)",
		errNoIdentity, labels, err)
}

// isAway reports whether etcd is known to be unavailable.
func (s *identitySource) isAway() bool { return s.unavailable != nil && s.unavailable() }

// wouldTimeOut reports whether labels need etcd, and that is unavailable.
func (s *identitySource) wouldTimeOut(labels identity.Labels) bool {
	_, isKnown := s.tables.IdentityOf(s.tables.DB.ReadTxn(), s.node.Cluster, labels)
	return !isKnown && s.isAway()
}

// release releases one reference to an identity, even if ctx is done.
func (s *identitySource) release(ctx context.Context, labels identity.Labels) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	if err := s.allocator.Release(ctx, labels); err != nil {
		// The agent retries in maintainIdentities.
		s.log.Info("identity not released yet", "labels", labels.String(), "error", err)
	}
}

// reacquire returns a restored endpoint's identity: its previous one, or a new
// one if the cluster ID has changed.
func (s *identitySource) reacquire(ep identity.Endpoint) (identity.Number, error) {
	if ep.Identity.Cluster() == s.node.ClusterID {
		return s.allocator.Adopt(context.Background(), ep.Labels, ep.Identity)
	}
	ctx, cancel := context.WithTimeout(context.Background(), reallocateTimeout)
	defer cancel()
	return s.allocator.Allocate(ctx, ep.Labels)
}
