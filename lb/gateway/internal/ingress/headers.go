package ingress

import (
	"maps"
	"slices"
	"strings"

	"causeway/lb/routing"
)

// headers reads the snippets and the other annotations that change headers. It
// follows the authentication settings, which a snippet can refer to.
func (t *translation) headers(s *settings) {
	s.location = t.snippet(locationSnippet, s)
	s.server = t.snippet(serverSnippet, s)
	if s.location.host != "" {
		s.vhost = s.location.host
	}
	for _, name := range slices.Sorted(maps.Keys(s.location.fromAuth)) {
		if from := s.location.fromAuth[name]; from == name {
			s.auth.ResponseHeaders = append(s.auth.ResponseHeaders, name)
		} else {
			s.auth.RenamedHeaders = append(s.auth.RenamedHeaders, routing.Header{Name: name, Value: from})
		}
	}
	a := t.get(nginx + "custom-headers")
	for _, h := range t.headersIn(a) {
		// ingress-nginx escapes "$" here.
		if err := checkHeader(h.Name, strings.ReplaceAll(h.Value, "$", "")); err != nil {
			t.close(a.key, "names a ConfigMap that "+err.Error())
		}
		setHeader(&s.responseHeaders, h.Name, h.Value)
	}
	s.responseHeaders.Variables = false
}

// headersIn returns the entries of the ConfigMap that an annotation names, and
// closes the rules if it cannot be read, as ingress-nginx does.
func (t *translation) headersIn(a annotation) (headers []routing.Header) {
	if a.value == "" {
		return nil
	}
	id, err := t.reference("ConfigMap", a)
	var entries map[string]string
	if err == nil {
		entries, err = t.Resolver.Headers(id)
	}
	if err != nil {
		t.close(a.key, "cannot be used: "+err.Error())
	}
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		headers = append(headers, routing.Header{Name: strings.ToLower(name), Value: strings.TrimSpace(entries[name])})
		t.referenced += len(name) + len(entries[name])
	}
	return headers
}

// authHeaders returns the headers to set in the request to auth-url.
func (t *translation) authHeaders() []routing.Header {
	var edit routing.HeaderEdit
	const redirect = "x-auth-request-redirect"
	if a := t.get(nginx + "auth-request-redirect"); a.value != "" && checkHeaderValue(redirect, a.value) != nil {
		t.warn(ReasonInvalid, "annotation %s is ignored, because it is not a valid URL. %s", a.key, knownVariables)
	} else if a.value != "" {
		setHeader(&edit, redirect, a.value)
	}
	a := t.get(nginx + "auth-proxy-set-headers")
	for _, h := range t.headersIn(a) {
		check := checkHeader
		if h.Name == "host" {
			check = checkHeaderValue
		}
		if err := check(h.Name, h.Value); err != nil {
			t.close(a.key, "names a ConfigMap that "+err.Error())
		}
		setHeader(&edit, h.Name, h.Value)
	}
	var headers []routing.Header
	for _, e := range []routing.HeaderEdit{edit, t.snippet(authSnippet, &settings{}).request} {
		for _, name := range e.Remove {
			headers = append(headers, routing.Header{Name: name})
		}
		headers = append(headers, e.Set...)
	}
	return headers
}
