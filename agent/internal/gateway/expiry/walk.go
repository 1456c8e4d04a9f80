package expiry

import (
	"iter"
	"strings"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// use identifies an entry of the inventory.
type use struct {
	object api.ObjectRef
	role   api.CertificateRole
}

// parseKey is a PEM text, and whether it is read as a chain or as a bundle.
type parseKey struct{ form, pem string }

// walk finds the certificates in the rows.
type walk struct {
	secrets Secrets
	// before and parsed have the dates in each PEM text, from the last walk and from this one.
	before, parsed map[parseKey][]api.UsedCertificate
	found          map[use]*api.UsedCertificate
	// user is the object of the current row.
	user api.ObjectRef
}

func (w *walk) rows(t *table.Tables, read statedb.ReadTxn) {
	for g := range t.Gateways.Objects(read) {
		w.enter(g.ID)
		w.keyPair(g.ClientCertificate)
	}

	for list := range t.GatewayListeners.Objects(read) {
		w.enter(list.ID)
		for _, l := range list.Listeners {
			for _, id := range l.Certificates {
				w.keyPair(id)
			}
			w.authorities(w.user, api.RoleClientCAs, l.ClientCAs)
		}
		w.filters(list.AllFilters())
		w.backends(list.Backends())
	}

	for route := range t.GatewayRoutes.Objects(read) {
		w.enter(route.ID)
		for _, c := range route.Certificates {
			w.keyPair(c.Certificate)
		}
		w.filters(route.AllFilters())
		w.backends(route.Backends())
	}
}

// enter begins a row. An Ingress's second row has a suffix.
func (w *walk) enter(id routing.ID) {
	id.Name, _, _ = strings.Cut(id.Name, "/")
	w.user = api.ObjectRef(id)
}

func (w *walk) filters(all iter.Seq[*routing.Filter]) {
	for f := range all {
		switch {
		case f.ClientCertificate != nil:
			w.authorities(w.user, api.RoleClientCAs, f.ClientCertificate.CAs)
		case f.Auth != nil:
			w.backendTLS(w.user, f.Auth.TLS)
		case f.JWT != nil:
			for _, provider := range f.JWT.Providers {
				w.backendTLS(w.user, provider.TLS)
			}
		}
	}
}

// backends files CAs under the Service, because all of its routes have the same.
func (w *walk) backends(all iter.Seq[*routing.Backend]) {
	for b := range all {
		w.backendTLS(api.ObjectRef{Kind: "Service", Namespace: b.Service.Namespace, Name: b.Service.Name}, b.TLS)
	}
}

func (w *walk) backendTLS(of api.ObjectRef, tls *routing.BackendTLS) {
	if tls == nil {
		return
	}

	w.keyPair(tls.ClientCertificate)
	if !tls.Unverified {
		w.authorities(of, api.RoleBackendCAs, tls.CAs)
	}
}

func (w *walk) keyPair(id routing.ID) {
	if id == (routing.ID{}) {
		return
	}

	// A node that has restarted without etcd has the rows, but not their Secrets.
	chain := w.dates("chain", w.secrets.Chain(id), OfChain)
	if len(chain) == 0 {
		chain = []api.UsedCertificate{{Role: api.RoleKeyPair}}
	}
	for _, c := range chain {
		c.ObjectRef = api.ObjectRef(id)
		w.add(c)
	}
}

func (w *walk) authorities(of api.ObjectRef, role api.CertificateRole, pem string) {
	for _, c := range w.dates("bundle", pem, OfBundle) {
		c.ObjectRef = of
		c.Role = role
		w.add(c)
	}
}

// dates parses a text only once.
func (w *walk) dates(form, pem string, parse func([]byte) []api.UsedCertificate) []api.UsedCertificate {
	if pem == "" {
		return nil
	}

	key := parseKey{form, pem}
	dates, known := w.parsed[key]
	if !known {
		dates, known = w.before[key]
	}
	if !known {
		dates = parse([]byte(pem))
	}
	w.parsed[key] = dates
	return dates
}

// add records that the current row depends on a certificate. Of an object's bundles for one
// role, the first to expire counts.
func (w *walk) add(c api.UsedCertificate) {
	u := use{c.ObjectRef, c.Role}
	known := w.found[u]
	switch {
	case known == nil:
		known = &c
		w.found[u] = known
	case c.NotAfter.Before(known.NotAfter):
		known.GatewayCertificate = c.GatewayCertificate
	}

	// An object's rows are adjacent.
	if n := len(known.Users); n == 0 || known.Users[n-1] != w.user {
		known.Users = append(known.Users, w.user)
	}
}
