package filter

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// expand replaces the [routing.Variables] in text.
func (r *request) expand(text string) string { return routing.Expand(text, r.variable) }

// expandURL is expand for the URL of an authorization request. A "#" in a header
// must not cut off the rest of it, and so the parameters that restrict access.
func (r *request) expandURL(text string) string {
	return routing.Expand(text, func(name string) string {
		if slices.Contains(urlParts, name) {
			return r.variable(name)
		}
		return url.QueryEscape(r.variable(name))
	})
}

// urlParts are the variables whose values are in URL syntax already.
var urlParts = []string{
	"host", "http_host", "best_http_host", "request_uri", "escaped_request_uri", "uri", "document_uri",
	"args", "query_string", "is_args",
}

// variable returns a value that is valid in a header. Unlike nginx, it decodes no
// path, and sees no header that the backend would not.
func (r *request) variable(name string) string {
	switch name {
	case "scheme", "pass_access_scheme":
		return r.from.Scheme()
	case "host":
		return string(r.Host)
	case "http_host", "best_http_host":
		return string(r.Authority)
	case "server_port", "pass_server_port", "pass_port":
		if r.conn.inMesh() {
			return strconv.Itoa(int(r.conn.client.Frontend.Port()))
		}
		return strconv.Itoa(int(r.conn.port.Number))
	case "request_method":
		return string(r.Method)
	case "request_uri":
		return r.uri()
	case "escaped_request_uri":
		return url.QueryEscape(r.uri())
	case "uri", "document_uri":
		return string(r.Path)
	case "args", "query_string":
		return string(r.Query)
	case "is_args":
		return "?"[:min(len(r.Query), 1)]
	case "remote_addr":
		return r.from.Address.String()
	case "proxy_add_x_forwarded_for":
		return string(r.Headers.Field(match.ForwardedFor))
	case "req_id", "request_id":
		return string(r.Headers.Field(requestID))
	}
	switch family, field, _ := strings.Cut(name, "_"); family {
	case "http":
		return string(r.Headers.Field(strings.ReplaceAll(strings.ToLower(field), "_", "-")))
	case "cookie":
		return firstValue(string(r.Headers.Field("cookie")), ";", field)
	case "arg":
		return firstValue(string(r.Query), "&", field)
	}
	return ""
}

// firstValue looks a name up in a list of NAME=VALUE. nginx ignores its case.
func firstValue(list, separator, name string) string {
	for pair := range strings.SplitSeq(list, separator) {
		if key, value, _ := strings.Cut(strings.TrimSpace(pair), "="); strings.EqualFold(key, name) {
			return value
		}
	}
	return ""
}

// expandEdits returns edits with their variables expanded, and without the
// headers that are then empty.
func (r *request) expandEdits(edits []exchange.Edit) []exchange.Edit {
	expanded := make([]exchange.Edit, 0, len(edits))
	for _, e := range edits {
		e.Value = strings.Trim(r.expand(e.Value), " \t")
		if e.Value != "" {
			expanded = append(expanded, e)
		} else if e.Op != exchange.Add {
			expanded = append(expanded, exchange.Edit{Op: exchange.Remove, Name: e.Name})
		}
	}
	return expanded
}

// editsFor returns a step's header edits for this request.
func (s *step) editsFor(r *request, h *routing.HeaderEdit) []exchange.Edit {
	if h.Variables {
		return r.expandEdits(s.edits)
	}
	return s.edits
}
