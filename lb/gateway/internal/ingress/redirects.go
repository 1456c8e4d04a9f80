package ingress

import (
	"cmp"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"

	"causeway/lb/routing"
)

var (
	capture = regexp.MustCompile(`\$[1-9]`)
	// location splits a redirect's target into scheme, host, port and the rest.
	location = regexp.MustCompile(`^(https?|\$scheme)://(\$host|\$http_host|[a-zA-Z0-9.-]+)(?::([0-9]+))?([/$].*)?$`)
)

// visible reports whether text can be part of a request line or a Location.
func visible(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
}

func validPath(path string) bool { return strings.HasPrefix(path, "/") && visible(path) }

// isLocalPath reports whether a Location stays on its host, and has no variables.
func isLocalPath(path string) bool {
	return validPath(path) && !strings.HasPrefix(path, "//") && !strings.Contains(path, "$")
}

// pathEdit parses a path that may contain $1 to $9, but no other variable.
func pathEdit(text string) (*routing.PathEdit, bool) {
	if !strings.HasPrefix(text, "/") && !strings.HasPrefix(text, "$") {
		text = "/" + text
	}
	literal := capture.ReplaceAllString(text, "")
	return &routing.PathEdit{Value: text, Captures: literal != text}, visible(text) && !strings.ContainsAny(literal, "$#")
}

// parseRedirect returns the redirect to a URL with nginx's variables, or nil if
// it is malformed or uses them in a way that a filter cannot express.
func parseRedirect(target string, status int) *routing.Redirect {
	r := &routing.Redirect{Status: status}
	if !strings.Contains(target, "$") {
		u, err := url.Parse(target)
		r.URL = target
		if err != nil || !visible(target) || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
			return nil
		}
		return r
	}
	parts := location.FindStringSubmatch(target)
	if parts == nil {
		return nil
	}
	if parts[1] != "$scheme" {
		r.Scheme = parts[1]
	}
	if parts[2][0] != '$' {
		r.Hostname = parts[2]
	}
	port, err := strconv.ParseUint(parts[3], 10, 16)
	r.Port = uint16(port)
	if err != nil && parts[3] != "" {
		return nil
	}
	if parts[4] != "$request_uri" {
		var ok bool
		r.Path, ok = pathEdit(parts[4])
		if !ok {
			return nil
		}
	}
	return r
}

const redirectForms = "an http or https URL, with no variables but $scheme, $host, $1 to $9, or $request_uri as its whole path"

func (t *translation) redirects(s *settings) {
	relative := t.flag(t.get(nginx+"relative-redirects"), false, false)
	// The temporal redirect is last, because it takes precedence.
	for _, kind := range []struct {
		name   string
		status int
	}{{"permanent-redirect", http.StatusMovedPermanently}, {"temporal-redirect", http.StatusFound}} {
		status := t.number(t.get(nginx+kind.name+"-code"), 300, 308, kind.status)
		if a := t.get(nginx + kind.name); a.value != "" {
			if r := parseRedirect(a.value, status); r != nil {
				s.redirect = r
			} else if relative && isLocalPath(a.value) {
				s.redirect = &routing.Redirect{Status: status, URL: a.value}
			} else {
				// The paths may have been redirected to hide them.
				t.close(a.key, a.mustBe(redirectForms))
			}
		}
	}
	if a := t.get(nginx + "app-root"); isLocalPath(a.value) && a.value != "/" {
		s.appRoot = a.value
	} else if a.set() && a.value != "/" {
		t.invalid(a, "a path")
	}
}

func (t *translation) rewrites(s *settings) {
	if a := t.get(nginx + "upstream-vhost"); httpguts.ValidHostHeader(a.value) && !strings.Contains(a.value, "$") {
		s.vhost = a.value
	} else {
		t.invalid(a, "a host name without variables")
	}
	if a := t.get(nginx + "x-forwarded-prefix"); visible(a.value) && !strings.Contains(a.value, "$") {
		s.prefix = a.value
	} else {
		t.invalid(a, "a path without variables")
	}
	a := t.get(nginx + "rewrite-target")
	if a.value == "" {
		return
	}
	// Without the rewrite, clients could reach paths outside of its target.
	if hasAnyPrefix(a.value, "http://", "https://", "$scheme://") {
		s.redirect = parseRedirect(a.value, http.StatusFound)
		if s.redirect == nil {
			t.close(a.key, a.mustBe(redirectForms))
		}
	} else if edit, ok := pathEdit(a.value); ok {
		s.target = edit
	} else {
		t.close(a.key, a.mustBe("a path with no variables but $1 to $9"))
	}
	// Whether a valid path implies use-regex depends on the host's paths.
	s.regex = s.regex || s.target == nil
}

// rewrites reports whether rewrite-target changes any of a host's paths. Only
// then does ingress-nginx take them all for expressions.
func (s *settings) rewrites(paths []path) bool {
	return s.target != nil && slices.ContainsFunc(paths, func(p path) bool {
		return cmp.Or(p.Path, "/") != s.target.Value && !challenge.MatchString(p.Path)
	})
}
