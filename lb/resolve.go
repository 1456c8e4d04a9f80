package lb

import "fmt"

// Resolution is the state that one node derives from all clusters' declarations
// of a service.
type Resolution struct {
	// Frontends are the addresses that local clients may connect to. [Elect]
	// resolves competing claims between services.
	Frontends []Frontend
	// Refused lists duplicate port numbers, and remote cluster IPs that the guard
	// rejects and the local cluster does not also declare.
	Refused []Refusal
	// Routes holds the L7 configuration of each TCP port with a frontend, sorted
	// by port. It is empty for L4 services. Frontends that the guard rejects have
	// routes too, because client-side load balancing needs no service IP.
	Routes []Route
	// Routed holds the TCP ports that are backends of routes.
	Routed []RoutedPort
	// ByCluster means that the result depends on the view's Peers, and Nearest that
	// it depends on their order too.
	ByCluster, Nearest bool
	// Counted is how connections choose among clusters, if the result depends on
	// the view's Counts, and nil otherwise.
	Counted *Preference
	// Problems lists the settings that cannot be applied.
	Problems []Problem
}

// Resolve derives a service's frontends and routes, parsing its annotations
// only once. A nil guard allows every address.
func Resolve(view ServiceView, guard Guard) Resolution {
	options, on, problem := view.l7()
	l4, l4Problem := view.l4()
	claims := view.claims(on, l4, guard)
	var r Resolution
	if problem != nil {
		r.Problems = append(r.Problems, *problem)
	}
	if l4Problem != nil && problem == nil && len(view.Uses) == 0 {
		r.Problems = append(r.Problems, *l4Problem)
	}
	if unused := view.l7ExternalProblem(); unused != nil {
		r.Problems = append(r.Problems, *unused)
	}

	r.ByCluster = l4.byCluster
	r.Nearest = l4.split != nil && l4.split.Nearest
	if l4.counted || view.zonal() {
		r.Counted = new(l4.preference)
	}

	r.Frontends, r.Refused = resolveClaims(claims, true)
	if len(view.Uses) > 0 {
		var invalid *Problem
		options, invalid = view.routedOptions()
		if invalid != nil && problem == nil {
			r.Problems = append(r.Problems, *invalid)
		}
		r.Routed = view.routedPorts(options)
	}

	if !on && len(view.Uses) == 0 && len(view.Proxied) > 0 {
		options, _ = view.routedOptions() // Open connections need valid ones.
	}
	if on || len(view.Uses) > 0 || len(view.Proxied) > 0 {
		unguarded, _ := resolveClaims(claims, false)
		r.Routes = view.routes(unguarded, view.withSessionAffinity(options))
	}

	for i := range r.Routes {
		addReadiness(view, &r.Routes[i])
	}

	for i := range r.Routed {
		addReadiness(view, &r.Routed[i].Route)
	}
	r.exclude(Excluded(view))
	return r
}

// resolveClaims accepts the first claim for each frontend key. The guard's
// objections apply only if guarded is set.
func resolveClaims(claims []claim, guarded bool) (accepted []Frontend, refused []Refusal) {
	byKey := make(map[FrontendKey]Frontend, len(claims))
	for _, c := range claims {
		reason := c.reason
		if guarded && c.guardReason != "" {
			reason = c.guardReason
		}
		before, taken := byKey[c.FrontendKey]
		switch {
		case reason != "":
			refused = append(refused, Refusal{c.Frontend, reason})
		case !taken:
			byKey[c.FrontendKey] = c.Frontend
			accepted = append(accepted, c.Frontend)
		case before.ServicePort != c.ServicePort:
			refused = append(refused, Refusal{
				c.Frontend, fmt.Sprintf("%s already maps to port %s of the same service, as declared by cluster %s",
					c.FrontendKey, before.ServicePort.Port, before.Cluster),
			})
		}
	}
	return accepted, refused
}
