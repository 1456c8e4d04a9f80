package filter

import (
	"cmp"
	"fmt"
	"iter"
	"strings"
	"time"

	"causeway/internal/problem"
	"causeway/lb/routing"
)

// keyUse is a policy's reference to a JWKS URL.
type keyUse struct{ digest, policy, url string }

// fetchFailure is the error of a key set's last fetch.
type fetchFailure struct {
	err error
	at  time.Time
}

// noteUses records which URLs a row needs, so that a failure is no longer
// reported once its policy is fixed or deleted.
func (c *keySets) noteUses(key routing.Key, change routing.Change) {
	var uses []keyUse
	if change.Route != nil {
		uses = keyUsesOf(key.ID, change.Route.AllFilters())
	} else if change.Listeners != nil {
		uses = keyUsesOf(key.ID, change.Listeners.AllFilters())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.uses, key)
	if len(uses) > 0 {
		c.uses[key] = uses
	}
}

func keyUsesOf(row routing.ID, filters iter.Seq[*routing.Filter]) (uses []keyUse) {
	for f := range filters {
		for i := 0; f.JWT != nil && i < len(f.JWT.Providers); i++ {
			if p := &f.JWT.Providers[i]; p.Keys == "" {
				url, _, _ := strings.Cut(p.URL, "?") // The query may hold a secret.
				uses = append(uses, keyUse{digestOf(p), cmp.Or(p.Policy, row).String(), url})
			}
		}
	}
	return uses
}

// problems describes the URLs in use whose last fetch has failed.
func (c *keySets) problems() (problems problem.List) {
	c.mu.Lock()
	defer c.mu.Unlock()

	failures := map[string]string{}
	for source, s := range c.sets {
		if text := s.describeFailure(); text != "" {
			failures[source.provider] = max(text, failures[source.provider])
		}
	}

	for _, uses := range c.uses {
		for _, u := range uses {
			if text := failures[u.digest]; text != "" {
				problems = append(problems, problem.New(problem.L7Proxy,
					"%s cannot fetch its JWKS from %s: %s", u.policy, u.url, text).
					Advise("check the URL, and that this node can reach it").
					About(problem.Object, u.policy))
			}
		}
	}
	return problems.Sorted()
}

// describeFailure returns the last fetch's error and its effect, or "". Only
// tokens cause fetches, so an old failure is no evidence of the present.
func (s *keySet) describeFailure() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch f := s.failure; {
	case f.err == nil || time.Since(f.at) > keysLifetime:
		return ""
	case s.current() == nil:
		return fmt.Sprintf("%.300v; requests with a token get 503", withoutURL(f.err))
	default:
		return fmt.Sprintf("%.300v; its cached keys expire at %s", withoutURL(f.err),
			s.fetched.Add(keysLifetime).UTC().Format(time.RFC3339))
	}
}
