// Package expiry lists the certificates and CAs on which a cluster's gateways and routes
// depend, with their dates. The rule that judges those is [api.GatewayCertificate.StateAt].
//
// It reads the gateway tables and the secret rows, and must not return key material.
package expiry

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/internal/phrase"
	"causeway/internal/problem"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// maxProblems is the number of certificates that a status names.
const maxProblems = 10

// Secrets has the key pairs.
type Secrets interface {
	// Chain returns a Secret's certificates in PEM, or "".
	Chain(routing.ID) string
	// Revision changes with any Secret.
	Revision() uint64
}

// Inventory lists a node's certificates. It does no work until it is asked, and then only
// if a row has changed. It is safe for concurrent use.
type Inventory struct {
	Tables  *table.Tables
	Secrets Secrets
	// Listed reports whether the tables have etcd's rows, or the last known ones.
	Listed func() bool

	mu sync.Mutex
	// all is the list for the rows at revisions, and parsed has the dates in their PEM texts.
	revisions [4]uint64
	all       []api.UsedCertificate
	parsed    map[parseKey][]api.UsedCertificate
}

// List returns the certificates, which the caller must not change, and whether the agent
// knows the rows that name them.
func (v *Inventory) List() (all []api.UsedCertificate, known bool) {
	known = v.Listed()
	v.mu.Lock()
	defer v.mu.Unlock()

	t := v.Tables
	read := t.DB.ReadTxn()
	revisions := [...]statedb.Revision{
		t.Gateways.Revision(read), t.GatewayListeners.Revision(read), t.GatewayRoutes.Revision(read), v.Secrets.Revision(),
	}
	if revisions == v.revisions {
		return v.all, known
	}

	w := walk{
		secrets: v.Secrets, before: v.parsed,
		parsed: map[parseKey][]api.UsedCertificate{}, found: map[use]*api.UsedCertificate{},
	}
	w.rows(t, read)

	v.all = nil
	for _, u := range slices.SortedFunc(maps.Keys(w.found), compareUses) {
		v.all = append(v.all, *w.found[u])
	}
	v.parsed = w.parsed
	v.revisions = revisions
	return v.all, known
}

func compareUses(a, b use) int {
	return cmp.Or(cmp.Compare(a.object.Namespace, b.object.Namespace), cmp.Compare(a.object.Name, b.object.Name),
		cmp.Compare(a.object.Kind, b.object.Kind), cmp.Compare(a.role, b.role))
}

// Problems describes the certificates that are not valid or about to expire, the most urgent
// first. They only degrade the node: one tenant's certificate must not fail an upgrade.
func (v *Inventory) Problems() (problems problem.List) {
	now := time.Now()
	all, _ := v.List()
	troubled := slices.DeleteFunc(slices.Clone(all), func(c api.UsedCertificate) bool { return c.Problem(now) == "" })
	slices.SortStableFunc(troubled, func(a, b api.UsedCertificate) int { return a.NotAfter.Compare(b.NotAfter) })

	for _, c := range troubled[:min(len(troubled), maxProblems)] {
		problems = append(problems, problemOf(c, now))
	}
	if more := len(troubled) - maxProblems; more > 0 {
		problems = append(problems, problem.New(problem.GatewayCertificate,
			"%d more certificates of gateways are not valid or about to expire", more))
	}
	return problems.Degrading()
}

func problemOf(c api.UsedCertificate, now time.Time) problem.Problem {
	var users []string
	for _, user := range c.Users {
		if user != c.ObjectRef {
			users = append(users, user.String())
		}
	}
	detail := c.Problem(now)
	if len(users) > 0 {
		detail += " (used by " + phrase.Some(users, 3) + ")"
	}

	p := problem.New(problem.GatewayCertificate, "%s", detail).About(problem.Object, Name(c))
	switch c.StateAt(now) {
	case api.CertificateExpiring:
		return p.Fix("renew it").Began(c.ExpiringFrom())
	case api.CertificateExpired:
		return p.Fix("renew it").Began(c.NotAfter)
	}
	return p.Fix("check the clocks of its issuer and of this node")
}

// Name identifies a certificate in problems and metrics, as KIND/NAMESPACE/NAME[:ROLE].
//
// For example, a key pair is Secret/shop/tls, and its intermediate CA, if that expires first,
// is Secret/shop/tls:issuer. The CAs for clients are Gateway/shop/edge:client-cas, or have the
// route's or Ingress's name. Those for a backend or an authorization server are
// Service/shop/api:backend-cas.
func Name(c api.UsedCertificate) string {
	if c.Role == api.RoleKeyPair {
		return c.String()
	}
	return c.String() + ":" + string(c.Role)
}
