package filter

import (
	"bytes"
	"cmp"
	"net/http"
	"strconv"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// setPath makes the backend see path, with the request's query.
func (r *request) setPath(path []byte) { r.plan.Path = r.withQuery(append(r.plan.Path[:0], path...)) }

func (r *request) withQuery(target []byte) []byte {
	switch {
	case r.Query == nil:
		return target
	case bytes.IndexByte(target, '?') >= 0:
		target = append(target, '&')
	default:
		target = append(target, '?')
	}
	return append(target, r.Query...)
}

func (r *request) rewrite(w *routing.Rewrite) {
	if w.Hostname != "" {
		r.plan.Host = append(r.plan.Host[:0], w.Hostname...)
		r.setHeader(forwardedHost, string(r.Authority))
	}

	if w.Path == nil {
		return
	}

	if path, ok := r.editPath(r.plan.Path[:0], w.Path); ok {
		r.plan.Path = r.withQuery(path)
	}

	if r.unmerged != nil {
		r.unmerged = r.withSlashes(w.Path)
		if r.unmerged != nil {
			r.unmerged = r.withQuery(r.unmerged)
		}
	}
}

// withSlashes returns a copy of the path with its repeated slashes and an edit,
// which may be nil. It returns nil if there are none, or the edit merges them.
func (r *request) withSlashes(e *routing.PathEdit) []byte {
	if r.Unmerged == nil || e == nil {
		return bytes.Clone(r.Unmerged)
	}
	if !e.Prefix || e.Pattern != "" {
		return nil
	}
	path, _ := r.entry.EditPath(nil, r.Unmerged, e)
	return path
}

// editPath appends the edited path to an empty buffer, or responds with 400.
func (r *request) editPath(out []byte, e *routing.PathEdit) ([]byte, bool) {
	out, ok := r.entry.EditPath(out, r.Path, e)
	if !ok {
		r.respond(http.StatusBadRequest, "ambiguous path")
	}
	return out, ok
}

func (r *request) redirect(d *routing.Redirect) {
	if d.IfPlain && r.from.HTTPS {
		return
	}

	location := d.URL
	if location == "" {
		path := bytes.Clone(r.Path)
		ok := true
		if d.Path != nil {
			path, ok = r.editPath(nil, d.Path)
			if !ok {
				return
			}
		}
		if kept := r.withSlashes(d.Path); kept != nil {
			path = kept // The client's next request is matched again.
		}
		host := cmp.Or(d.Hostname, string(r.Host))
		if host == "" {
			r.respond(http.StatusBadRequest, "malformed host")
			return
		}
		scheme := cmp.Or(d.Scheme, r.from.Scheme())
		if port := r.redirectPort(d); port != "" && port != defaultPorts[scheme] {
			host += ":" + port
		}
		location = scheme + "://" + host + string(r.withQuery(path))
	}
	r.editResponse(exchange.Set, "location", location)
	r.respond(cmp.Or(d.Status, http.StatusFound), "redirect")
}

var defaultPorts = map[string]string{"http": "80", "https": "443"}

// redirectPort returns the Location's port, or "" for the scheme's own.
func (r *request) redirectPort(d *routing.Redirect) string {
	c := r.conn
	switch {
	case d.Port != 0:
		return strconv.Itoa(int(d.Port))
	case d.Scheme != "":
		return ""
	case c.inMesh():
		return strconv.Itoa(int(c.client.Frontend.Port()))
	case r.from.HTTPS != (c.tls != nil) || r.entry.Rule.Route.ID.Kind == routing.KindIngress:
		// The listener's port is not the one that the client has used.
		if i := bytes.LastIndexByte(r.Authority, ':'); i >= len(r.Host) {
			return string(r.Authority[i+1:])
		}
		return ""
	}
	return strconv.Itoa(int(c.port.Number))
}
