package filter

import (
	"causeway/internal/routing"
)

// applySecrets stores a secret row, or notes which of them a route uses. It
// reports whether the row is a secret one.
func (f *Filters) applySecrets(key routing.Key, c routing.Change) bool {
	switch key.Table {
	case routing.Certificates:
		f.certificates.set(key.ID, c.Certificate)
	case routing.Passwords:
		f.passwords.set(key.ID, c.Users)
	case routing.Routes:
		delete(f.secretUses, key)
		if c.Route != nil {
			if used := c.Route.Secrets(); len(used) > 0 {
				f.secretUses[key] = used
			}
		}
	}
	return key.Table.Secret()
}

// keepUsedSecrets renews the secret rows that the routes of this generation use.
// An agent that restarts without etcd has the routes, but no secret rows.
func (f *Filters) keepUsedSecrets() {
	for route, used := range f.secretUses {
		if f.rows[route] != f.generation {
			continue
		}
		for _, key := range used {
			if _, has := f.rows[key]; has {
				f.rows[key] = f.generation
			}
		}
	}
}
