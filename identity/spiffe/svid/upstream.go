package svid

import (
	"context"
	"errors"
	"fmt"
	"time"

	"causeway/identity/spiffe/upstream"
	"causeway/kvstore"
)

// upstreamCA returns the stored intermediate, or nil while there is no usable one.
// The CA that has signed so far then continues, so that neither a mistake in a
// new issuer's settings nor a slow approval stops issuance.
func (i *Issuer) upstreamCA(ctx context.Context, s *state, now time.Time) (*slot, error) {
	stored, err := i.cfg.Upstream.Load(ctx)
	if err != nil {
		return nil, fmt.Errorf("the intermediate workload CA: %w", err)
	}
	record := upstream.Decode(stored.Data)
	warning := record.Warning(now)
	var next *slot
	if in := record.Current; in.Usable(now) {
		next = &slot{Chain: in.Chain, Key: in.Key, Roots: in.Roots}
		if next.ca, err = next.parse(); err == nil {
			err = next.ca.try(i.domain, now)
		}
		if err != nil {
			next = nil
			warning = fmt.Sprintf("the stored intermediate CA cannot be used: %v. %s", err, warning)
		}
	}
	i.mu.Lock()
	i.trust.RenewalProblem = warning
	i.mu.Unlock()
	if next == nil && (s.Active == nil || !now.Before(s.Active.ca.expires)) {
		return nil, fmt.Errorf("the workload CA %w: %s", ErrUnusable, warning)
	}
	return next, nil
}

// upstreamKey has stateKey as its prefix, so one request lists it with requestKey.
const upstreamKey = stateKey + "-upstream"

// UpstreamEtcdStore keeps the intermediate of a cluster without Kubernetes.
type UpstreamEtcdStore struct{ Etcd kvstore.Store }

// Load implements [upstream.Store].
func (e UpstreamEtcdStore) Load(ctx context.Context) (upstream.Stored, error) {
	entries, err := e.Etcd.List(ctx, stateKey)
	stored := upstream.Stored{Version: "0"}
	for _, entry := range entries {
		switch entry.Key {
		case upstreamKey:
			stored.Data = entry.Value
			stored.Version = fmt.Sprint(entry.Revision)
		case requestKey:
			stored.Request = string(entry.Value)
		}
	}
	return stored, err
}

// Save implements [upstream.Store].
func (e UpstreamEtcdStore) Save(ctx context.Context, data []byte, version string) error {
	var revision int64
	if _, err := fmt.Sscan(version, &revision); err != nil {
		return errors.Join(kvstore.ErrConflict, err)
	}
	return putAt(ctx, e.Etcd, upstreamKey, revision, data)
}
