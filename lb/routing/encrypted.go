package routing

import "slices"

// Encrypts reports whether a rule uses TLS to a backend. Its Service ports must then not fall
// back to L4, where the clients' requests would go out as plain text.
func (r *Route) Encrypts() bool {
	usesTLS := func(b Backend) bool { return b.TLS != nil }
	return slices.ContainsFunc(r.Rules, func(rule Rule) bool { return slices.ContainsFunc(rule.Backends, usesTLS) })
}

// Placeholder returns what an invalid backend keeps of its settings, which may be nil, so
// that its route still [Route.Encrypts].
func (t *BackendTLS) Placeholder() *BackendTLS {
	if t == nil {
		return nil
	}
	return &BackendTLS{}
}
