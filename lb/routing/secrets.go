package routing

import (
	"bytes"
	"iter"
	"slices"
)

// Users holds the password hashes for [BasicAuth]. Like a [Certificate], it must
// never be put in a table, a log or an API response.
type Users struct {
	// ID is a Secret. Its name ends in "/KEY" if the hashes are from one entry.
	ID ID `json:"id"`
	// Hashes maps a user's name to a hash as htpasswd writes it.
	Hashes map[string]string `json:"hashes"`
}

// String omits the hashes.
func (u Users) String() string { return "passwords of " + u.ID.String() }

// LooksLikeHash reports whether a Secret's entry starts like a password hash.
func LooksLikeHash(value []byte) bool {
	return slices.ContainsFunc([]string{"$1$", "$2", "$5$", "$6$", "$apr1$", "{SHA}", "{SSHA}"}, func(p string) bool {
		return bytes.HasPrefix(value, []byte(p))
	})
}

// Secret reports whether the table's rows must stay out of an agent's tables and
// files.
func (t Table) Secret() bool { return t == Certificates || t == Passwords }

// Secrets returns the keys of the secret rows that the route's filters and
// backends use.
func (r *Route) Secrets() []Key { return secretsOf(r.AllFilters(), r.Backends()) }

// Secrets returns the keys of the secret rows that the listeners' filters use.
func (l *Listeners) Secrets() []Key { return secretsOf(l.AllFilters(), l.Backends()) }

func secretsOf(filters iter.Seq[*Filter], backends iter.Seq[*Backend]) (keys []Key) {
	add := func(table Table, id ID) {
		if key := (Key{table, id}); id != (ID{}) && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	for f := range filters {
		if f.BasicAuth != nil {
			add(Passwords, f.BasicAuth.Users)
		}
	}

	for b := range backends {
		if b.TLS != nil {
			add(Certificates, b.TLS.ClientCertificate)
		}
	}
	return keys
}
