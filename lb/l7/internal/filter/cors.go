package filter

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// cors implements the server's side of the Fetch standard's CORS protocol.
type cors struct {
	*routing.CORS
	origins                  []string
	methods, headers, expose string
}

func newCORS(c *routing.CORS) *cors {
	list := func(items []string) string {
		if slices.Contains(items, "*") {
			return "*"
		}
		return strings.Join(items, ", ")
	}
	p := &cors{CORS: c, methods: list(c.Methods), headers: list(c.Headers), expose: list(c.Expose)}
	if p.expose == "*" && c.Credentials {
		p.expose = "" // With credentials, browsers treat "*" as a literal header name.
	}

	for _, o := range c.Origins {
		p.origins = append(p.origins, canonicalOrigin(o))
	}
	return p
}

func canonicalOrigin(origin string) string {
	origin = strings.ToLower(origin)
	if scheme, _, ok := strings.Cut(origin, "://"); ok {
		return strings.TrimSuffix(origin, ":"+defaultPorts[scheme])
	}
	return origin
}

func (c *cors) allows(origin string) bool {
	origin = canonicalOrigin(origin)
	return slices.ContainsFunc(c.origins, func(allowed string) bool {
		before, after, wild := strings.Cut(allowed, "*")
		if !wild || allowed == "*" {
			return wild || allowed == origin
		}
		labels, starts := strings.CutPrefix(origin, before)
		labels, ends := strings.CutSuffix(labels, after)
		return starts && ends && labels != "" && !strings.ContainsAny(labels, "/:@?# \\")
	})
}

func (r *request) isPreflight() bool {
	return string(r.Method) == http.MethodOptions && len(r.message.Field("origin")) > 0 &&
		r.message.Field("access-control-request-method") != nil
}

// passPreflight lets a request skip an authentication if it is a preflight as
// browsers send it, and reports whether it is one. It needs Plan.Await.
func (r *request) passPreflight() bool {
	if !r.isPreflight() {
		return false
	}
	if _, empty, _ := r.plan.PeekBody(r.message, 0); !empty {
		return false
	}

	// With these, a backend could take it for another kind of request.
	for _, name := range [...]string{"upgrade", "x-http-method-override", "x-http-method", "x-method-override"} {
		if r.message.Field(name) != nil {
			return false
		}
		r.vouch(setOrRemove(name, "")) // in other spellings
	}
	r.pipeline.anonymous = true
	return true
}

func (c *cors) apply(r *request) {
	set := func(name, value string) {
		if value != "" {
			r.editResponse(exchange.Set, "access-control-"+name, value)
		}
	}

	// Without Vary, a cache would serve one origin's response to another.
	r.editResponse(exchange.Add, "vary", "Origin")
	origin := string(r.message.Field("origin"))
	if origin == "" {
		return
	}

	method := r.message.Field("access-control-request-method")
	preflight := r.isPreflight()
	if preflight {
		r.respond(http.StatusNoContent, "CORS preflight")
	}

	if !c.allows(origin) {
		return
	}

	if !c.Credentials && slices.Contains(c.origins, "*") {
		origin = "*"
	}

	set("allow-origin", origin)
	set("expose-headers", c.expose)
	if c.Credentials {
		set("allow-credentials", "true")
	} else {
		// The backend's own header would extend the route's origins to credentials.
		r.editResponse(exchange.Remove, "access-control-allow-credentials", "")
	}

	if !preflight {
		return
	}

	// An echo works with credentials too, and covers Authorization, unlike "*".
	orEcho := func(configured, requested string) string {
		if configured == "*" {
			return requested
		}
		return configured
	}
	set("allow-methods", orEcho(c.methods, string(method)))
	set("allow-headers", orEcho(c.headers, string(r.message.Field("access-control-request-headers"))))
	if c.MaxAge > 0 {
		set("max-age", strconv.Itoa(c.MaxAge))
	}
}
