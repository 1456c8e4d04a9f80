package envoy

import (
	"slices"
	"strings"

	"causeway/lb/routing"
)

// variant is the part of a route's requests that gets the same filters.
type variant struct {
	match   routing.Match
	filters []routing.Filter
}

// variants splits a route's match wherever a filter depends on the path. As with
// routes, the first variant that matches applies.
func variants(route *node, match routing.Match, filters []httpFilter) []variant {
	all := []variant{{match: match}}
	for _, f := range filters {
		if f.disabled {
			continue
		}
		var split []variant
		for _, v := range all {
			for _, option := range f.byPath {
				narrowed, relation := intersect(v.match, option.path)
				if relation == unknown {
					route.get("match").complain("it may overlap the path rules of filter %.64s: use plain, "+
						"case-sensitive paths in both, or give the route a requirement_name", f.name)
					return nil
				}
				if relation != disjoint {
					split = append(split, variant{narrowed, slices.Concat(v.filters, option.filters)})
				}
				if relation == covers {
					break
				}
			}
		}
		all = split
		if len(all) > maxRules {
			route.complain("the path rules of its filters split it into more than %d routes", maxRules)
			return nil
		}
	}
	return all
}

// relation is how a filter's path relates to a route's.
type relation int

const (
	unknown relation = iota
	disjoint
	narrows
	covers
)

// intersect restricts a route's match to a filter's path.
func intersect(route, path routing.Match) (routing.Match, relation) {
	switch {
	case contains(path, route):
		return route, covers
	case route.PathType == routing.Regex:
		return route, unknown
	case contains(route, path):
		route.Path = path.Path
		route.PathType = path.PathType
		return route, narrows
	}
	if path.PathType == routing.Regex || !isNormal(route.Path) || !isNormal(path.Path) {
		return route, unknown
	}
	// Paths and prefixes are either nested or disjoint.
	return route, disjoint
}

// isNormal reports whether the proxy compares a path as it is written.
func isNormal(path string) bool {
	return !strings.Contains(path, "%") && !strings.Contains(path, "//") &&
		!strings.Contains(path+"/", "/./") && !strings.Contains(path+"/", "/../")
}

// contains reports whether outer selects every path that inner does.
func contains(outer, inner routing.Match) bool {
	if outer.Path == "" || (outer.Path == "/" && outer.PathType == routing.StringPrefix) {
		return true
	}
	if inner.PathType == routing.Regex {
		return outer.PathType == routing.Regex && outer.Path == inner.Path
	}
	switch outer.PathType {
	case routing.Exact:
		return inner.PathType == routing.Exact && inner.Path == outer.Path
	case routing.Prefix:
		return strings.HasPrefix(inner.Path, outer.Path+"/") ||
			(inner.Path == outer.Path && inner.PathType != routing.StringPrefix)
	case routing.StringPrefix:
		return strings.HasPrefix(inner.Path, outer.Path)
	}
	return false
}
