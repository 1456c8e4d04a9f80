package nodecreds

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/identity"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/observe/api"
)

// Config configures a [Service].
type Config struct {
	Cluster   string
	Authority *pki.Authority
	// Root is how to connect to etcd as root, and Store is such a connection.
	Root  etcd.Config
	Store kvstore.Store
	// Nodes is nil without Kubernetes.
	Nodes  Nodes
	Mirror Mirror
	// OnRevoke replaces the secrets that a revoked node shared with others, and
	// describes each step. It is retried until it succeeds, and may run on several
	// replicas at once.
	OnRevoke func(ctx context.Context) (steps []string, err error)
	// KeyHosts, if set, returns the IPs of the machines that have the CA key.
	KeyHosts func(context.Context) []netip.Addr
	// Running, if set, reports whether a node's agent responds.
	Running func(context.Context, identity.Node) bool
	// ExtendToken, if set, may append a fourth part to a new join token.
	ExtendToken func(token string) (string, error)
	// Now defaults to time.Now.
	Now func() time.Time
	Log *slog.Logger
}

// Nodes reads a Kubernetes cluster's Node objects.
type Nodes interface {
	// Get returns nil if there is no such Node.
	Get(ctx context.Context, name string) (*NodeObject, error)
	Names(ctx context.Context) ([]string, error)
}

// NodeObject is what Kubernetes knows about a node.
type NodeObject struct {
	UID string
	Claims
}

// Service issues and revokes the credentials of one cluster's nodes. Any number of
// replicas may run at once.
type Service struct {
	Config
	// claiming avoids conflicts on claimsKey within one replica.
	claiming sync.Mutex
	// allocating is held from choosing a machine's name and pod CIDRs until they are claimed.
	allocating sync.Mutex
	// enforcing keeps Run from repeating the work of Revoke.
	enforcing sync.Mutex

	mu sync.Mutex
	// revocations is nil until they have been loaded.
	revocations map[string]revocation
	// downSince has the temporary members that do not respond, by user.
	downSince map[string]time.Time
	// freed has the pod CIDRs of the last nodes that were removed.
	freed []netip.Prefix
}

// New returns a Service. It admits no node until Run has loaded the revocations.
func New(cfg Config) *Service {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Service{Config: cfg}
}

const (
	retryEvery = time.Second
	// pendingEvery is how often a revocation retries its unfinished steps.
	pendingEvery = 10 * time.Second
	sweepEvery   = 10 * time.Minute
)

// Run enforces revocations, finishes a migration and removes the credentials of
// deleted nodes, until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	var expiring sync.WaitGroup
	defer expiring.Wait()
	if s.Nodes == nil && s.Running != nil {
		expiring.Go(func() { s.expireMembers(ctx) })
	}

	revoked := s.Store.Watch(ctx, RevokedPrefix)
	mode := s.Store.Watch(ctx, ModeKey)
	var sweepAt time.Time
	for last := ""; ctx.Err() == nil; {
		pause, err := s.reconcile(ctx)
		if err == nil && time.Now().After(sweepAt) {
			sweepAt = time.Now().Add(sweepEvery)
			err = s.sweep(ctx)
		}
		if err == nil {
			last = ""
		} else {
			pause = retryEvery
			if ctx.Err() == nil && err.Error() != last {
				last = err.Error()
				s.Log.Warn("failed to maintain node credentials; will retry", "error", err)
			}
		}
		select {
		case <-revoked:
		case <-mode:
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
	return nil
}

// reconcile returns how soon it should run again.
func (s *Service) reconcile(ctx context.Context) (time.Duration, error) {
	all, err := s.syncRevocations(ctx)
	if err != nil {
		return 0, err
	}
	pause := sweepEvery
	for _, r := range all {
		s.enforcing.Lock()
		r, err = s.enforce(ctx, r, true)
		s.enforcing.Unlock()
		if err != nil {
			return 0, err
		}
		if r.Pending != "" {
			pause = pendingEvery
		}
	}
	if mode, err := Mode(ctx, s.Store); err != nil || mode != api.CredentialsMigrating {
		return pause, err
	}
	return retryEvery, s.finishMigration(ctx)
}

// unmigrated returns the published nodes that may still use the shared user, and
// how many no longer do.
func (s *Service) unmigrated(ctx context.Context) (waiting []string, migrated int, err error) {
	nodes, err := s.Store.List(ctx, identity.NodesPrefix(s.Cluster))
	if err != nil {
		return nil, 0, err
	}
	marks, err := s.Store.List(ctx, migratedPrefix)
	done := map[string]bool{}
	for _, e := range marks {
		done[ownerByKey(s.Cluster, e.Key)] = true
	}
	for _, e := range nodes {
		if name := ownerByKey(s.Cluster, e.Key); !done[name] {
			waiting = append(waiting, name)
		}
	}
	return waiting, len(done), err
}

// finishMigration deletes the shared user and the CA key once no node needs them.
// With no migrated node at all, the agents may only be stopped for a while.
func (s *Service) finishMigration(ctx context.Context) error {
	if waiting, migrated, err := s.unmigrated(ctx); err != nil || len(waiting) > 0 || migrated == 0 {
		return err
	}
	if err := s.deleteUser(ctx, pki.UserAgent); err != nil {
		return err
	}
	if err := s.Store.Txn(ctx, nil, []kvstore.Op{{Kind: kvstore.OpDelete, Key: authorityKey}, setMode(api.CredentialsPerNode)}); err != nil {
		return err
	}
	s.Log.Info("all nodes have their own credentials; deleted the shared etcd user and the CA key in etcd")
	return nil
}

func (s *Service) deleteUser(ctx context.Context, user string) error {
	return administer(ctx, s.Root, func(a *etcd.Access) error { return a.Revoke(ctx, user) })
}

// departure replaces the grant of a removed node. The machine still has its
// certificate and the shared secrets, so it must remain possible to revoke it.
type departure struct {
	User string `json:"user"`
	// Expires is no earlier than the expiry of the node's certificates.
	Expires time.Time `json:"expires"`
}

func (s *Service) pruneDepartures(ctx context.Context) error {
	entries, err := s.Store.List(ctx, departedPrefix)
	for _, e := range entries {
		var d departure
		if json.Unmarshal(e.Value, &d) == nil && s.Now().Before(d.Expires) {
			continue
		}
		err := s.Store.Txn(ctx, []kvstore.Condition{{Key: e.Key, Revision: e.Revision}}, []kvstore.Op{{Kind: kvstore.OpDelete, Key: e.Key}})
		if err != nil && !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
	return err
}

// sweep removes the credentials of deleted Nodes, users without a grant, and
// expired departures.
func (s *Service) sweep(ctx context.Context) error {
	if err := s.pruneDepartures(ctx); err != nil {
		return err
	}
	// A grant is written before its user, and after its Node exists.
	var users []string
	err := administer(ctx, s.Root, func(a *etcd.Access) (err error) { users, err = a.Users(ctx); return err })
	if err != nil {
		return err
	}
	grants, err := readAll[Grant](ctx, s.Store, grantsPrefix)
	if err != nil {
		return err
	}
	for _, user := range users {
		if _, ok := pki.NodeOf(user); ok && !slices.ContainsFunc(grants, func(g Grant) bool { return g.User == user }) {
			err = errors.Join(err, s.deleteUser(ctx, user))
		}
	}
	if err != nil || s.Nodes == nil {
		return err
	}
	names, err := s.Nodes.Names(ctx)
	if err != nil {
		return err
	}
	for _, g := range grants {
		if !slices.Contains(names, g.Object) {
			err = errors.Join(err, s.remove(ctx, g.Node))
		}
	}
	return err
}

// remove deletes a node's user, entries and grant. The grant goes last, so that
// its claims are not reassigned while entries remain.
func (s *Service) remove(ctx context.Context, node string) error {
	g, revision, err := read[Grant](ctx, s.Store, grantsPrefix+node)
	if err == nil && revision != 0 {
		err = s.deleteUser(ctx, g.User)
	}
	if err == nil {
		err = s.evict(ctx, node)
	}
	if err == nil {
		ops := []kvstore.Op{{Kind: kvstore.OpDelete, Key: grantsPrefix + node}}
		if revision != 0 {
			ops = append(ops, put(departedPrefix+node, departure{User: g.User, Expires: s.Now().Add(validity).UTC()}))
		}
		err = s.Store.Txn(ctx, []kvstore.Condition{{Key: grantsPrefix + node, Revision: revision}}, ops)
	}
	if err != nil {
		return fmt.Errorf("remove node %s: %w", node, err)
	}
	s.noteFreed(g.PodCIDRs)
	return nil
}

// evict deletes a node's entries. Nearly all share the lease of its node entry.
func (s *Service) evict(ctx context.Context, node string) error {
	if err := EvictNode(ctx, s.Store, s.Cluster, node); err != nil {
		return err
	}
	for prefix, byValue := range map[string]bool{
		identity.AddressesPrefix(s.Cluster): true, identity.NumbersPrefix(s.Cluster): true, exporterKey: true,
		kvstore.Prefix: false, private + "policy/nodes/": false, migratedPrefix: false,
	} {
		entries, err := s.Store.List(ctx, prefix)
		if err != nil {
			return err
		}
		for _, e := range entries {
			if ownerByKey(s.Cluster, e.Key) == node || (byValue && ownerByValue(e.Value) == node) {
				if err := s.Store.Evict(ctx, e.Key); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
