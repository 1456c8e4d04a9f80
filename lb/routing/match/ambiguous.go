package match

import (
	"bytes"
	"reflect"
	"slices"
	"strings"

	"causeway/lb/routing"
)

// findUnambiguous is find, with the checks for paths that backends read in
// different ways.
//
// The backend gets the client's repeated slashes, unless the path has a dot segment, a regular
// expression rewrites it, an authorization server checks it, or they could lead to another rule.
func (t *table) findUnambiguous(r *Request) (Result, error) {
	found := t.find(r)
	if found.Entry == nil {
		return found, nil
	}
	if err := t.checkLooseReadings(r, r.Path, found.Entry); err != nil {
		return found, err
	}
	found.KeepsSlashes = r.Unmerged != nil && t.mayKeepSlashes(r, found.Entry)
	return found, nil
}

// findPath returns the entry that would serve r if it had another path, or nil.
func (t *table) findPath(r *Request, path []byte) *Entry {
	other := *r
	other.Path = path
	return t.find(&other).Entry
}

// checkLooseReadings fails if a lenient backend of e could take path for that of
// a rule with another effect.
func (t *table) checkLooseReadings(r *Request, path []byte, e *Entry) error {
	decodable := delimiters
	if strings.Contains(e.Match.Path, "%") {
		decodable = separators // The rule asks for the escaped form.
	}
	readings, err := looseReadings(path, decodable)
	for _, loose := range readings {
		if second := t.findPath(r, loose); second != nil && !second.Rule.Default && !sameEffect(e.Rule, second.Rule) {
			return errAmbiguous
		}
	}
	return err
}

// mayKeepSlashes reports whether every way to read a path's repeated slashes
// leads to a rule with the same effect as e's.
func (t *table) mayKeepSlashes(r *Request, e *Entry) bool {
	// An authorizer could merge them while the backend does not, or the reverse.
	if e.Rule.HasFilter((*routing.Filter).AsksAuthorizer) {
		return false
	}

	agrees := func(path []byte) bool {
		second := t.findPath(r, path)
		return second != nil && sameEffect(e.Rule, second.Rule)
	}

	// URL parsers take the first segment of "//a/b" for a host, and the path for
	// "/b". A rewrite can move the slashes after the prefix to the start.
	agreesWithoutHost := func(start int) bool {
		if start >= len(r.Path) || !bytes.HasPrefix(r.Unmerged[unmergedLength(r.Unmerged, start):], []byte("//")) {
			return true
		}
		_, rest, _ := bytes.Cut(r.Path[start+1:], []byte("/"))
		path := slices.Concat(r.Path[:start+1], rest)
		return agrees(path) && t.checkLooseReadings(r, path, e) == nil
	}
	return agrees(r.Unmerged) && agreesWithoutHost(0) &&
		(!e.Rule.HasFilter((*routing.Filter).EditsPath) || agreesWithoutHost(len(e.path)))
}

// unmergedLength returns the length of the shortest start of a path that has n
// bytes once its slashes are merged.
func unmergedLength(path []byte, n int) (length int) {
	for ; n > 0 && length < len(path); length++ {
		if length == 0 || path[length] != '/' || path[length-1] != '/' {
			n--
		}
	}
	return length
}

// sameEffect reports whether two rules forward requests to the same backends
// through the same filters, so that neither is a way around the other.
func sameEffect(a, b *Rule) bool {
	if a == b {
		return true
	}
	// A path edit has another result under each match.
	if len(a.Backends) == 0 || a.Route.ID.Kind != b.Route.ID.Kind || a.Route.ID.Namespace != b.Route.ID.Namespace ||
		a.HasFilter((*routing.Filter).EditsPath) {
		return false
	}
	return reflect.DeepEqual(effectOf(a), effectOf(b))
}

// effectOf clears the fields that keep no request from a backend. Any other field
// counts, including those that are added later.
func effectOf(r *Rule) routing.Rule {
	effect := *r.Rule
	effect.Name = ""
	effect.Matches = nil
	effect.Host = ""
	effect.Domains = nil
	effect.Default = false
	effect.Timeout = nil
	effect.BackendTimeout = nil
	effect.IdleTimeout = 0
	effect.HeaderTimeout = 0
	effect.ResponseTimeout = 0
	effect.Retry = nil
	effect.Session = nil
	effect.Hash = nil
	return effect
}
