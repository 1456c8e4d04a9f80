package declare

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/kvstore"
	"causeway/lb/globaldns"
	"causeway/lb/routing"
)

// Registry gives each host name to one namespace, and tracks the stored
// declarations. It is not safe for concurrent use.
//
// A name stays with the namespace that has it. Age alone would let a tenant take
// it by annotating an old object, so age only decides between new requests.
type Registry struct {
	// stored has each key's value, and previous those that could be decoded.
	stored   map[string][]byte
	previous map[string]*globaldns.Declaration
	warnings map[routing.ID][]string
}

// NewRegistry takes the entries under [globaldns.DeclarationsPrefix].
func NewRegistry(entries []kvstore.Entry) *Registry {
	r := &Registry{stored: map[string][]byte{}, previous: map[string]*globaldns.Declaration{}}
	for _, e := range entries {
		r.stored[e.Key] = e.Value
		if d, err := globaldns.DecodeDeclaration(e.Key, e.Value); err == nil {
			r.previous[e.Key] = d
		}
	}
	return r
}

// Update takes all requests, and returns the writes that store exactly those that
// are granted. Deletions come last, so that a name which moves is never missing.
func (r *Registry) Update(requests []Request) (ops []kvstore.Op) {
	requests = slices.SortedFunc(slices.Values(requests), func(a, b Request) int {
		return cmp.Or(a.Created.Compare(b.Created), cmp.Compare(a.Path(), b.Path()))
	})
	owned := r.incumbents(requests)
	stored := map[string][]byte{}
	granted := map[string]*globaldns.Declaration{}
	r.warnings = map[routing.ID][]string{}
	for _, request := range requests {
		d := r.grant(request, owned)
		if d == nil {
			continue
		}
		key := d.Key()
		stored[key] = d.Encode()
		granted[key] = d
		if !bytes.Equal(stored[key], r.stored[key]) {
			ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: stored[key]})
		}
	}
	for _, key := range slices.Sorted(maps.Keys(r.stored)) {
		if stored[key] == nil {
			ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: key})
		}
	}
	r.stored = stored
	r.previous = granted
	return ops
}

// Warnings returns why names were rejected in the last Update, by source.
func (r *Registry) Warnings() map[routing.ID][]string { return r.warnings }

// owners maps host names to namespaces.
type owners map[string]string

// of returns the owner of a name or else of the closest wildcard above it, and the
// name that matched.
func (o owners) of(name string) (namespace, matched string) {
	if namespace, ok := o[name]; ok {
		return namespace, name
	}
	for rest, more := strings.TrimPrefix(name, "*."), true; more; {
		_, rest, more = strings.Cut(rest, ".")
		if namespace, ok := o["*."+rest]; ok {
			return namespace, "*." + rest
		}
	}
	return "", ""
}

// incumbents returns the stored names that their namespaces still request.
func (r *Registry) incumbents(requests []Request) owners {
	had := owners{}
	owned := owners{}
	for _, d := range r.previous {
		for _, h := range d.Hosts {
			had[h.Name] = ownerOf(d.ID)
		}
	}
	for _, request := range requests {
		for _, h := range request.Hosts {
			if owner := ownerOf(request.ID); had[h.Name] == owner {
				owned[h.Name] = owner
			}
		}
	}
	return owned
}

// grant returns the declaration to store, or nil, and adds its names to owned.
func (r *Registry) grant(request Request, owned owners) *globaldns.Declaration {
	warn := func(format string, args ...any) {
		r.warnings[request.Source] = append(r.warnings[request.Source], fmt.Sprintf(format, args...))
	}
	d := request.Declaration
	before := cmp.Or(r.previous[request.Key()], &globaldns.Declaration{})
	if request.keepEndpoint {
		d.Endpoint = before.Endpoint
	}
	if request.keepSplit && r.previous[request.Key()] == nil {
		warn("no name is published until the weights or the order are valid, because this cluster may be a standby")
		return nil
	}
	if request.keepSplit {
		d.Split = before.Split
	}
	if err := d.Check(); err != nil {
		warn("no name is published: %v", err)
		return nil
	}
	d.Hosts = nil
	for _, h := range request.Hosts {
		if namespace, matched := owned.of(h.Name); namespace != "" && namespace != ownerOf(d.ID) {
			warn("%s is not published, because namespace %s has published %s: choose another name",
				h.Name, namespace, matched)
			continue
		}
		owned[h.Name] = ownerOf(d.ID)
		d.Hosts = append(d.Hosts, h)
	}
	if len(d.Hosts) == 0 && d.ID != globaldns.NameServerID {
		return nil
	}
	return &d
}
