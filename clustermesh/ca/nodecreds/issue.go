package nodecreds

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/identity/pki"
	"causeway/internal/iprange"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/observe/api"
)

// validity is a certificate's lifetime. It is renewed with ten days left, which is
// before the alert for expiring certificates fires.
const validity = 30 * 24 * time.Hour

// Request asks for a node's certificate.
type Request struct {
	Cluster string `json:"cluster"`
	Node    string `json:"node"`
	// CSR is in PEM.
	CSR string `json:"csr"`
	// Current is the node's present certificate in PEM, if it has one.
	Current string `json:"current,omitempty"`
	Claims
	// PodPools asks for a free pod CIDR in each of these, without Kubernetes.
	PodPools []netip.Prefix `json:"podPools,omitempty"`
	// Source, if set, is the address that the request must arrive from.
	Source netip.Addr `json:"source,omitzero"`
}

// Response has the node's certificate and the CA's, in PEM.
type Response struct {
	Cert string `json:"cert"`
	CA   string `json:"ca"`
	// Granted includes the CIDRs from Request.PodPools.
	Granted Claims `json:"granted"`
}

// applicant is an authenticated caller that asks for a certificate.
type applicant struct {
	// Grant is what it would get. User is empty if it has no valid certificate.
	Grant
	namespaces []string
	// token is the join token that it spends, or nil.
	token *presentedToken
}

func denied(format string, args ...any) error {
	return fmt.Errorf("%w: %s", nodeapi.ErrDenied, fmt.Sprintf(format, args...))
}

// issue serves a Request of the authenticated node caller.
func (s *Service) issue(ctx context.Context, caller string, presented nodeapi.Credential, r Request) (Response, error) {
	switch mode, err := Mode(ctx, s.Store); {
	case err != nil:
		return Response{}, err
	case mode == api.CredentialsShared: // A new etcd serves requests before Prepare has run.
		return Response{}, errors.New("etcd is not set up for per-node credentials yet: " +
			"if this lasts, check that it runs as \"clustermesh kvstore --node-credentials\"")
	}
	a := applicant{Node: identity.NodeLabel(caller), Claims: r.Claims}
	if r.Cluster != s.Cluster || r.Node != a.Node {
		return Response{}, denied("the credential is for node %s/%s, not %.64s/%.64s", s.Cluster, a.Node, r.Cluster, r.Node)
	}
	err := cmp.Or(r.Claims.check(), checkSource(ctx, r.Source))
	switch {
	case err != nil:
	case s.Nodes != nil:
		err = s.fromObject(ctx, &a, caller, r.Current)
	default:
		err = s.fromCredential(ctx, &a, presented, r.CSR)
	}
	if err == nil && s.Nodes == nil && a.token == nil {
		s.noteAlive(a.User)
		err = s.checkNoTwin(ctx, a)
	}
	if err != nil {
		return Response{}, err
	}

	if s.Nodes == nil {
		s.allocating.Lock()
		defer s.allocating.Unlock()
		if err := s.makeRoom(ctx, &a, r.PodPools); err != nil {
			return Response{}, err
		}
	}

	var cert []byte
	if err := untilSettled(func() (err error) { cert, err = s.grant(ctx, a, r.CSR); return err }); err != nil {
		return Response{}, err
	}
	return Response{Cert: string(cert), CA: string(s.Authority.CertPEM()), Granted: a.Claims}, nil
}

// makeRoom frees a machine's name if it may take it, and chooses its pod CIDRs.
func (s *Service) makeRoom(ctx context.Context, a *applicant, pools []netip.Prefix) error {
	if a.token.reusable() {
		if err := s.vacate(ctx, a.Node); err != nil {
			return err
		}
	}
	if len(pools) == 0 {
		return nil
	}

	grants, err := readAll[Grant](ctx, s.Store, grantsPrefix)
	if err != nil {
		return err
	}

	// A member that was removed while it was down may return with its CIDRs.
	a.PodCIDRs, err = allocate(a.Node, pools, append(grants, Grant{PodCIDRs: s.recentlyFreed()}))
	if err != nil {
		a.PodCIDRs, err = allocate(a.Node, pools, grants)
	}
	return err
}

func (c Claims) check() error {
	if len(c.Addresses) == 0 || len(c.Addresses) > 2 || len(c.PodCIDRs) > identity.MaxPodCIDRs {
		return denied("a node has 1 or 2 addresses, and at most %d pod CIDRs", identity.MaxPodCIDRs)
	}
	for _, a := range c.Addresses {
		if !a.IsValid() {
			return denied("an address is empty")
		}
	}
	for _, p := range c.PodCIDRs {
		if !p.IsValid() || p != p.Masked() {
			return denied("pod CIDR %s is invalid", p)
		}
	}
	return nil
}

// fromObject holds an applicant to what its Node object says.
func (s *Service) fromObject(ctx context.Context, a *applicant, name, current string) error {
	object, err := s.Nodes.Get(ctx, name)
	switch {
	case err != nil:
		return err
	case object == nil:
		return denied("there is no Node %s", name)
	}
	if what := a.beyond(object.Claims); what != "" {
		return denied("Node %s does not have the %s", name, what)
	}
	a.Object = name
	a.UID = object.UID
	// After a loss of etcd's data, keeping the user saves the agent a restart.
	if cert, err := pki.ParseCert([]byte(current)); err == nil && cert.CheckSignatureFrom(s.Authority.Cert) == nil {
		if node, _ := pki.NodeOf(cert.Subject.CommonName); node == a.Node {
			a.User = cert.Subject.CommonName
		}
	}
	return nil
}

// grant records an applicant and returns its certificate.
func (s *Service) grant(ctx context.Context, a applicant, csr string) ([]byte, error) {
	revoked, revokedAt, err := s.current(ctx, a.Node)
	if err != nil {
		return nil, err
	}
	had, hadAt, err := read[Grant](ctx, s.Store, grantsPrefix+a.Node)
	if err != nil {
		return nil, err
	}
	departed, departedAt, err := read[departure](ctx, s.Store, departedPrefix+a.Node)
	if err != nil {
		return nil, err
	}
	g := a.Grant
	if g.User, err = a.user(had, revoked); err != nil {
		return nil, err
	}
	cert, leaf, err := s.sign(g.User, append(groupsOf(a.namespaces), g.Temporary.groups()...), csr)
	if err != nil {
		return nil, err
	}
	g.Expires = leaf.NotAfter
	conditions := []kvstore.Condition{
		{Key: RevokedPrefix + g.Node, Revision: revokedAt}, {Key: grantsPrefix + g.Node, Revision: hadAt}, {Key: departedPrefix + g.Node, Revision: departedAt},
	}
	ops := []kvstore.Op{put(grantsPrefix+g.Node, g), {Kind: kvstore.OpDelete, Key: departedPrefix + g.Node}}
	if a.token != nil {
		conditions, ops = append(conditions, a.token.unchanged()), append(ops, a.token.spend(g.User, csr)...)
	}
	former := cmp.Or(had.User, departed.User)
	replaces := former != "" && former != g.User
	if replaces {
		revoked.retire(former)
		revoked.Version = max(s.Now().UnixNano(), revoked.Version+1)
		ops = append(ops, put(RevokedPrefix+g.Node, revoked))
	}
	if hadAt != 0 && had.equal(g.Claims) {
		err = s.Store.Txn(ctx, conditions, ops)
	} else {
		err = s.claim(ctx, g, conditions, ops)
	}
	if err != nil {
		return nil, err
	}
	if had.User != g.User {
		s.Log.Info("admitted a node", "node", g.Node, "user", g.User)
	}
	return cert, administer(ctx, s.Root, func(access *etcd.Access) error {
		if replaces {
			s.learn(revoked)
			if err := access.Revoke(ctx, former); err != nil {
				return err
			}
		}
		return access.AddUser(ctx, g.User, roleName)
	})
}

// user chooses the applicant's etcd user, given the node's records.
func (a applicant) user(had Grant, revoked revocation) (string, error) {
	kubernetes := a.Object != ""
	switch {
	case revoked.active():
		return "", revoked.check("")
	case had.User != "" && had.Object != a.Object:
		return "", denied("the name %s belongs to Node %s", a.Node, had.Object)
	case kubernetes && had.User != "" && had.UID == a.UID && revoked.check(had.User) == nil:
		return had.User, nil
	case a.User == "", kubernetes && (had.User != "" || revoked.check(a.User) != nil):
		return pki.NodeUser(a.Node), nil
	case had.User != "" && had.User != a.User:
		return "", denied("another machine has joined as node %s", a.Node)
	}
	return a.User, revoked.check(a.User)
}

func (s *Service) sign(user string, groups []string, csr string) ([]byte, *x509.Certificate, error) {
	request := pki.Request{User: user, Validity: validity, Groups: groups}
	cert, err := s.Authority.Sign([]byte(csr), request, s.Now())
	if err != nil {
		return nil, nil, denied("%v", err)
	}
	leaf, err := pki.ParseCert(cert)
	return cert, leaf, err
}

// claim commits a grant with new claims, unless another node has one of them.
func (s *Service) claim(ctx context.Context, g Grant, conditions []kvstore.Condition, ops []kvstore.Op) error {
	s.claiming.Lock()
	defer s.claiming.Unlock()
	_, revision, err := read[struct{}](ctx, s.Store, claimsKey)
	if err != nil {
		return err
	}
	all, err := readAll[Grant](ctx, s.Store, grantsPrefix)
	if err != nil {
		return err
	}
	for _, rival := range all {
		if rival.Node != g.Node && g.overlap(rival.Claims) != "" {
			if err := s.release(ctx, rival.Node, g); err != nil {
				return err
			}
		}
	}
	return s.Store.Txn(ctx, append(conditions, kvstore.Condition{Key: claimsKey, Revision: revision}), append(ops, put(claimsKey, struct{}{})))
}

// release frees wanted claims that a node has, if its Node object no longer does.
func (s *Service) release(ctx context.Context, node string, wanted Grant) error {
	g, revision, err := read[Grant](ctx, s.Store, grantsPrefix+node)
	if err != nil || revision == 0 {
		return err
	}
	if s.Nodes == nil {
		return s.releaseMachine(ctx, g, revision, wanted)
	}
	object, err := s.Nodes.Get(ctx, g.Object)
	switch {
	case err != nil:
		return err
	case object == nil || object.UID != g.UID:
		return s.remove(ctx, node)
	}
	g.Claims = g.within(object.Claims)
	if what := wanted.overlap(g.Claims); what != "" {
		return denied("the %s belongs to Node %s", what, g.Object)
	}
	return s.Store.CompareAndSwap(ctx, grantsPrefix+node, revision, encode(g))
}

// within returns the claims that limit covers.
func (c Claims) within(limit Claims) (kept Claims) {
	for _, a := range c.Addresses {
		if slices.Contains(limit.Addresses, a) {
			kept.Addresses = append(kept.Addresses, a)
		}
	}
	for _, p := range c.PodCIDRs {
		if iprange.AnyContains(limit.PodCIDRs, p) {
			kept.PodCIDRs = append(kept.PodCIDRs, p)
		}
	}
	return kept
}

// forgetDeleted removes a node at another node's request, if its Node is gone.
func (s *Service) forgetDeleted(ctx context.Context, node string) error {
	if s.Nodes == nil {
		return denied("a node cannot remove another node")
	}
	g, revision, err := read[Grant](ctx, s.Store, grantsPrefix+node)
	if err != nil {
		return err
	}
	var exists bool
	if revision != 0 {
		var object *NodeObject
		object, err = s.Nodes.Get(ctx, g.Object)
		exists = object != nil
	} else { // It has not migrated, or etcd has lost its grant.
		exists, err = s.hasObject(ctx, node)
	}
	switch {
	case err != nil:
		return err
	case exists:
		return denied("node %s still has its Node object", node)
	}
	return s.remove(ctx, node)
}
