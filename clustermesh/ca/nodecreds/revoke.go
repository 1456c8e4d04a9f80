package nodecreds

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/kvstore"
	"causeway/observe/api"
)

// revocation is the record of a node that is revoked, or has had a user revoked.
type revocation struct {
	Node string `json:"node"`
	// Version orders the copies in etcd, the Mirror and backups.
	Version int64 `json:"version"`
	// Since is zero unless the node is revoked now.
	Since time.Time `json:"since,omitzero"`
	// Users are the node's former users, oldest first.
	Users []string `json:"users,omitempty"`
	// Pending says why the revocation is not complete.
	Pending string `json:"pending,omitempty"`

	// steps is what OnRevoke has just reported.
	steps []string
}

// Supersedes reports whether one value under RevokedPrefix is newer than another.
func Supersedes(value, other []byte) bool {
	var a, b revocation
	return json.Unmarshal(value, &a) == nil && json.Unmarshal(other, &b) == nil && a.Version > b.Version
}

// maxFormerUsers bounds revocation.Users.
const maxFormerUsers = 32

func (r revocation) active() bool { return !r.Since.IsZero() }

func (r *revocation) retire(user string) {
	if user != "" && !slices.Contains(r.Users, user) {
		r.Users = append(slices.Clone(r.Users[max(0, len(r.Users)+1-maxFormerUsers):]), user)
	}
}

// check returns why the node, or one of its users, has no access.
func (r revocation) check(user string) error {
	switch {
	case r.active():
		return fmt.Errorf("%w: node %s was revoked at %s; see clustermesh node readmit", nodeapi.ErrDenied, r.Node, r.Since.Format(time.RFC3339))
	case slices.Contains(r.Users, user):
		return fmt.Errorf("%w: this certificate of node %s was revoked", nodeapi.ErrDenied, r.Node)
	}
	return nil
}

// Mirror keeps a copy of the revocations outside etcd. A node with a valid token or
// certificate would otherwise be readmitted when etcd loses its data.
type Mirror interface {
	// Load returns each node's record.
	Load(ctx context.Context) (map[string]string, error)
	Save(ctx context.Context, node, record string) error
}

// Admit rejects a revoked node. It does not need etcd.
func (s *Service) Admit(node string) error {
	r, err := s.known(identity.NodeLabel(node))
	if err != nil {
		return err
	}
	return r.check("")
}

func (s *Service) known(node string) (revocation, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.revocations == nil {
		return revocation{}, errors.New("the list of revoked nodes has not been loaded yet")
	}
	return s.revocations[node], nil
}

// learn keeps the newer of each record, and returns all.
func (s *Service) learn(records ...revocation) []revocation {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.revocations == nil {
		s.revocations = map[string]revocation{}
	}
	for _, r := range records {
		if r.Version > s.revocations[r.Node].Version {
			s.revocations[r.Node] = r
		}
	}
	return slices.Collect(maps.Values(s.revocations))
}

// syncRevocations gives etcd, the mirror and memory the newest of each record.
func (s *Service) syncRevocations(ctx context.Context) ([]revocation, error) {
	stored, storeErr := readAll[revocation](ctx, s.Store, RevokedPrefix)
	mirrored, mirrorErr := s.Mirror.Load(ctx)
	if _, err := s.known(""); err != nil && mirrorErr != nil {
		return nil, mirrorErr
	}
	records := slices.Clone(stored)
	for node, text := range mirrored {
		var r revocation
		if err := json.Unmarshal([]byte(text), &r); err != nil || r.Node != node {
			s.Log.Warn("ignoring an invalid copy of a revocation", "node", node)
			continue
		}
		records = append(records, r)
	}
	all := s.learn(records...)
	if storeErr != nil {
		return nil, storeErr
	}
	for _, r := range all {
		if !slices.ContainsFunc(stored, func(o revocation) bool { return o.Node == r.Node && o.Version == r.Version }) {
			if _, err := s.change(ctx, r.Node, func(*revocation) error { return nil }); err != nil {
				return nil, err
			}
		} else if text := string(encode(r)); mirrorErr == nil && mirrored[r.Node] != text {
			mirrorErr = s.Mirror.Save(ctx, r.Node, text)
		}
	}
	if mirrorErr != nil { // It must not hold up enforcement.
		s.Log.Warn("failed to copy the revocations; they would not survive a loss of etcd's data", "error", mirrorErr)
	}
	return all, nil
}

// current returns a node's newest record, and the revision of its key.
func (s *Service) current(ctx context.Context, node string) (revocation, int64, error) {
	r, revision, err := read[revocation](ctx, s.Store, RevokedPrefix+node)
	if err != nil {
		return r, 0, err
	}
	known, err := s.known(node)
	if known.Version > r.Version {
		r = known
	}
	r.Node = node
	return r, revision, err
}

// change updates a node's record.
func (s *Service) change(ctx context.Context, node string, edit func(*revocation) error) (r revocation, err error) {
	err = untilSettled(func() (err error) {
		var revision int64
		if r, revision, err = s.current(ctx, node); err != nil {
			return err
		}
		if err := edit(&r); err != nil {
			return err
		}
		r.Version = max(s.Now().UnixNano(), r.Version+1)
		return s.Store.Txn(ctx, []kvstore.Condition{{Key: RevokedPrefix + node, Revision: revision}}, []kvstore.Op{put(RevokedPrefix+node, r)})
	})
	if err == nil {
		s.learn(r)
	}
	return r, err
}

const removalPending = "removing its etcd user and entries"

// enforce cuts off a revoked node, unless that is done. A grant can reappear if the
// record was restored after the node had got one again. In the background, it leaves
// OnRevoke to the replica that serves the request, unless that takes too long.
func (s *Service) enforce(ctx context.Context, r revocation, background bool) (revocation, error) {
	g, revision, err := read[Grant](ctx, s.Store, grantsPrefix+r.Node)
	if err != nil {
		return r, err
	}
	if r, _, err = s.current(ctx, r.Node); err != nil {
		return r, err
	}
	if revision != 0 && r.check(g.User) != nil && (r.Pending == "" || !slices.Contains(r.Users, g.User)) {
		r, err = s.change(ctx, r.Node, func(r *revocation) error {
			if r.check(g.User) != nil {
				r.retire(g.User)
				r.Pending = removalPending
			}
			return nil
		})
	} else if revision == 0 && r.active() {
		r, err = s.retireDeparted(ctx, r)
	}
	if err != nil || r.Pending == "" {
		return r, err
	}
	if (revision != 0 && r.check(g.User) != nil) || (r.active() && r.Pending == removalPending) {
		if err := untilSettled(func() error { return s.remove(ctx, r.Node) }); err != nil {
			return r, err
		}
	}
	if background && r.Pending == removalPending && s.Now().Sub(time.Unix(0, r.Version)).Abs() < time.Minute {
		return r, nil
	}
	pending := ""
	steps, err := s.OnRevoke(ctx)
	if err != nil {
		pending = fmt.Sprintf("%.500v", err)
	}
	// Each write wakes all replicas, so a failure is recorded only once.
	if pending != "" && r.Pending != removalPending {
		return r, nil
	}
	enforced := r.Since
	return s.change(ctx, r.Node, func(r *revocation) error {
		if r.Since.Equal(enforced) && r.Pending != "" {
			r.Pending = pending
		}
		r.steps = steps
		return nil
	})
}

// retireDeparted revokes the last user of a node that was removed earlier.
func (s *Service) retireDeparted(ctx context.Context, r revocation) (revocation, error) {
	d, revision, err := read[departure](ctx, s.Store, departedPrefix+r.Node)
	if err != nil || revision == 0 || slices.Contains(r.Users, d.User) {
		return r, err
	}
	return s.change(ctx, r.Node, func(r *revocation) error { r.retire(d.User); return nil })
}

// Revoke cuts a node off, and keeps it from getting credentials until Readmit.
func (s *Service) Revoke(ctx context.Context, node string) (api.NodeCredential, error) {
	s.enforcing.Lock()
	defer s.enforcing.Unlock()
	all, err := s.List(ctx)
	switch {
	case err != nil:
		return api.NodeCredential{}, err
	case all.Mode != api.CredentialsPerNode:
		return api.NodeCredential{}, api.Conflict("the migration to per-node credentials has not finished, so node %s could keep its access: "+
			"see clustermesh node credentials; stop a node that does not migrate, and run clustermesh node forget", node)
	case !slices.ContainsFunc(all.Nodes, func(n api.NodeCredential) bool { return n.Node == node }):
		if err := s.checkExists(ctx, node); err != nil {
			return api.NodeCredential{}, err
		}
	}
	r, err := s.change(ctx, node, func(r *revocation) error {
		if !r.active() {
			r.Since = s.Now().UTC()
		}
		r.Pending = removalPending
		return nil
	})
	if err != nil {
		return api.NodeCredential{}, err
	}
	s.Log.Warn("revoked a node", "node", node)
	if r, err = s.enforce(ctx, r, false); err == nil {
		err = errors.Join(s.Store.Delete(ctx, tokensPrefix+node), s.Mirror.Save(ctx, node, string(encode(r))))
	}
	if err != nil {
		return api.NodeCredential{}, api.Unavailable("node %s is marked as revoked, and the remaining steps are being retried: %w", node, err)
	}
	out := r.show()
	if warning := s.unconfirmed(ctx, node); warning != "" {
		out.Steps = append(out.Steps, warning)
	}
	if s.hasKey(ctx, all, node) {
		out.Steps = append(out.Steps, "warning: this node runs etcd or the CA holder, so it has the CA key and can undo its revocation: "+
			"move those off it, and replace the CA (docs/use/security.md)")
	}
	return out, nil
}

func (s *Service) hasKey(ctx context.Context, before api.Credentials, node string) bool {
	i := slices.IndexFunc(before.Nodes, func(n api.NodeCredential) bool { return n.Node == node })
	return i >= 0 && s.KeyHosts != nil && (Claims{Addresses: s.KeyHosts(ctx)}).overlap(Claims{Addresses: before.Nodes[i].Addresses}) != ""
}

// checkExists rejects a name that is probably mistyped.
func (s *Service) checkExists(ctx context.Context, node string) error {
	if s.Nodes != nil {
		if exists, err := s.hasObject(ctx, node); exists || err != nil {
			return err
		}
	}
	// A node that was forgotten still has its certificate, and a token may be unused.
	for _, key := range []string{RevokedPrefix + node, departedPrefix + node, tokensPrefix + node} {
		if _, err := s.Store.Get(ctx, key); !errors.Is(err, kvstore.ErrNotFound) {
			return err
		}
	}
	return api.Missing("cluster %s has no node %q: see clustermesh node credentials", s.Cluster, node)
}

func (s *Service) hasObject(ctx context.Context, node string) (bool, error) {
	names, err := s.Nodes.Names(ctx)
	return slices.ContainsFunc(names, func(name string) bool { return identity.NodeLabel(name) == node }), err
}

// Readmit lets a revoked node get a new user. Its old certificates stay revoked.
func (s *Service) Readmit(ctx context.Context, node string) error {
	s.enforcing.Lock()
	defer s.enforcing.Unlock()
	r, _, err := s.current(ctx, node)
	if err == nil && r.active() {
		_, err = s.enforce(ctx, r, false)
	}
	if err != nil {
		return err
	}
	r, err = s.change(ctx, node, func(r *revocation) error {
		if !r.active() {
			return api.Conflict("node %s is not revoked", node)
		}
		r.Since = time.Time{}
		return nil
	})
	if err != nil {
		return err
	}
	s.Log.Warn("readmitted a node", "node", node)
	return s.Mirror.Save(ctx, node, string(encode(r)))
}

// WatchRevoked calls changed with the names of the revoked nodes until ctx ends.
func WatchRevoked(ctx context.Context, store kvstore.Store, changed func(nodes []string)) {
	revoked := map[string]string{}
	for batch := range store.Watch(ctx, RevokedPrefix) {
		for _, e := range batch.Events {
			var r revocation
			delete(revoked, e.Key)
			if json.Unmarshal(e.Value, &r) == nil && r.active() {
				revoked[e.Key] = r.Node
			}
		}
		changed(slices.Sorted(maps.Values(revoked)))
	}
}

func (r revocation) show() api.NodeCredential {
	return api.NodeCredential{Node: r.Node, State: api.CredentialRevoked, Revoked: r.Since, Pending: r.Pending, Steps: r.steps}
}
