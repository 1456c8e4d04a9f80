package extauthz

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// headersToRemove lists the request headers that the backend must not get.
const headersToRemove = "x-envoy-auth-headers-to-remove"

func (c *Client) httpRequest(check *Check) (*http.Request, error) {
	// net/http would send a target that starts with "//" as an absolute URL.
	target := "/" + strings.TrimLeft(c.config.PathPrefix+check.Target, "/")
	return newRequest(check.Method, check.Host, strings.ReplaceAll(target, " ", "%20"), check.Header, check.Body), nil
}

// httpDecision admits only with 200, and takes 5xx for a failure, as Envoy does.
func (c *Client) httpDecision(response *http.Response) (Decision, error) {
	status := response.StatusCode
	if status < http.StatusOK || status >= http.StatusInternalServerError {
		return Decision{}, fmt.Errorf("the server responded with status %d", status)
	}
	if status == http.StatusOK {
		return c.httpAdmission(response.Header), nil
	}

	body, err := io.ReadAll(io.LimitReader(response.Body, routing.MaxPage+1))
	if err != nil {
		return Decision{}, fmt.Errorf("reading the server's response: %w", err)
	}

	return deny(status, copyHeaders(nil, response.Header, replacing, func(name string) bool {
		return len(c.denied) == 0 || c.denied.match(name) ||
			name == "location" || name == "www-authenticate" || describesBody(name)
	}), body), nil
}

func (c *Client) httpAdmission(from http.Header) (d Decision) {
	// The backend trusts a listed header, so the client's own is removed even if
	// the server sends none, unless the server has seen it. Envoy keeps it.
	for _, m := range c.config.BackendHeaders {
		if m.Type == routing.Exact && !c.sends(m.Value) {
			d.Request = append(d.Request, exchange.Edit{Op: exchange.Remove, Name: m.Value})
		}
	}

	set := func(string) exchange.EditOp { return exchange.Set }
	d.Request = copyHeaders(d.Request, from, set, func(name string) bool {
		if describesResponse(name) {
			return slices.Contains(c.config.BackendHeaders, routing.NameMatch{Type: routing.Exact, Value: name})
		}
		return c.backend.match(name)
	})
	d.Request = removeHeaders(d.Request, c.hopByHop(from))
	for _, list := range from.Values(headersToRemove) {
		d.Request = removeHeaders(d.Request, strings.Split(list, ","))
	}

	d.Response = copyHeaders(nil, from, func(string) exchange.EditOp { return exchange.Add }, func(name string) bool {
		return c.admitted.match(name) && !describesBody(name)
	})
	return d
}

// describesResponse reports whether a header is about the server's own response or
// connection, and would mean something else in the request.
func describesResponse(name string) bool {
	switch name {
	case "authority", "expect", "http2-settings", "proxy-authenticate", "proxy-authorization", "trailer":
		return true
	}
	return describesBody(name)
}

// hopByHop returns the headers for the backend that the server's Connection header names.
// The server has not meant them for the backend, and the client's own must not stand in.
func (c *Client) hopByHop(from http.Header) (names []string) {
	for name := range strings.SplitSeq(strings.Join(from.Values("Connection"), ","), ",") {
		name = strings.ToLower(strings.TrimSpace(name))
		if c.backend.match(name) && len(from.Values(name)) > 0 {
			names = append(names, name)
		}
	}
	return names
}

// copyHeaders appends edits for all lines of the selected headers. first returns
// the operation for a header's first line.
func copyHeaders(
	edits []exchange.Edit, from http.Header, first func(string) exchange.EditOp, selects func(string) bool,
) []exchange.Edit {
	for _, key := range slices.Sorted(maps.Keys(from)) {
		name := strings.ToLower(key)
		if name == headersToRemove || name == "date" || !httpguts.ValidHeaderFieldName(name) || !selects(name) {
			continue
		}
		op := first(name)
		for _, value := range from[key] {
			edits = append(edits, exchange.Edit{Op: op, Name: name, Value: value})
			op = exchange.Add
		}
	}
	return edits
}

func removeHeaders(edits []exchange.Edit, list []string) []exchange.Edit {
	for _, name := range list {
		name = strings.ToLower(strings.TrimSpace(name))
		if httpguts.ValidHeaderFieldName(name) {
			edits = append(edits, exchange.Edit{Op: exchange.Remove, Name: name})
		}
	}
	return edits
}
