package filter

import (
	"fmt"
	"slices"

	"causeway/internal/problem"
	"causeway/lb/routing"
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

// findMissingSecrets updates secretProblems. A secret row is sent before the routes that
// use it, so it is missing only if the agent has none.
func (f *Filters) findMissingSecrets() {
	var problems []string
	for route, used := range f.secretUses {
		for _, key := range used {
			if _, has := f.rows[key]; !has {
				problems = append(problems, fmt.Sprintf("%s rejects its requests until the agent can read %s/%s from "+
					"etcd, because Secrets are not saved on the node", route.ID, key.ID.Namespace, key.ID.Name))
			}
		}
	}
	slices.Sort(problems)
	f.missingSecrets.Store(&problems)
}

// secretProblems describes the routes that lack a secret row.
func (f *Filters) secretProblems() problem.List {
	if problems := f.missingSecrets.Load(); problems != nil {
		return problem.Reported(problem.L7Proxy, *problems...)
	}
	return nil
}
