package ui

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// tone is a CSS class for a state.
type tone string

const (
	good tone = "good"
	warn tone = "warn"
	bad  tone = "bad"
	info tone = "info"
	idle tone = "idle"
)

// notice is a banner about the completeness of a page's data.
type notice struct {
	Tone         tone
	Text, Detail string
}

// request is what a page is built from.
type request struct {
	ctx   context.Context
	query url.Values
	mesh  *mesh
	// refresh is set for the script's requests, which repeat and so wait less for agents.
	refresh bool
	wait    time.Duration
}

// page is the input of the layout template.
type page struct {
	template string
	redirect string
	status   int // 200 if zero
	Title    string
	Section  string // the navigation item
	// Every is the refresh interval. Zero means never.
	Every   time.Duration
	Notices []notice
	Stale   bool
	// Agents names the nodes that the data comes from.
	Agents []string
	// Viewer is nil unless the UI is shared.
	Viewer *Viewer
	Data   any
	// explained are the sources of which the page itself says that they do not respond.
	explained []*source
}

var errNoPage = errors.New("there is no such page")

// refreshHeader marks the script's requests.
const refreshHeader = "X-Refresh"

// serve renders a page. Any error but errNoPage means that the URL is invalid.
func (s *server) serve(build func(*request) (*page, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, hr *http.Request) {
		r := &request{ctx: hr.Context(), refresh: hr.Header.Get(refreshHeader) != "", wait: 2 * time.Second}
		if r.refresh {
			r.wait = 200 * time.Millisecond
		}
		r.mesh = s.mesh(r.ctx, r.wait)
		var p *page
		var err error
		if r.query, err = parseQuery(hr.URL.RawQuery); err == nil {
			p, err = build(r)
		}
		switch {
		case errors.Is(err, errNoPage):
			p = &page{template: "error", status: http.StatusNotFound, Title: "Page not found", Data: errorView{err.Error(), "/"}}
		case err != nil:
			p = &page{
				template: "error", status: http.StatusBadRequest, Title: "Invalid URL",
				Data: errorView{err.Error(), resetLink(hr.URL.Path)},
			}
		case p.redirect != "":
			http.Redirect(w, hr, s.pages.base+p.redirect, http.StatusSeeOther)
			return
		}
		p.Viewer = viewerOf(r.ctx)
		s.render(w, cmp.Or(p.status, http.StatusOK), p, r.mesh)
	}
}

type errorView struct{ Message, Back string }

func resetLink(path string) string {
	if path == "/map" || path == "/flows" || path == "/services" || path == "/gateways" {
		return path
	}
	return "/"
}

// render writes from a buffer, so a stalled tab holds nothing that others need.
func (s *server) render(w http.ResponseWriter, status int, p *page, m *mesh) {
	p.Notices = append(m.notices(p.explained), slices.Compact(p.Notices)...)
	p.Stale = m.stale
	for _, v := range m.views {
		p.Agents = append(p.Agents, v.cluster()+"/"+v.status.Node)
	}
	var html bytes.Buffer
	if err := s.pages.byName[p.template].ExecuteTemplate(&html, "layout", p); err != nil {
		http.Error(w, "Rendering the page failed: "+err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = w.Write(bytes.Map(visible, html.Bytes())) // fails only if the tab has gone
}

// visible replaces the characters with which a name could hide or reorder text.
func visible(r rune) rune {
	if r != '\n' && r != '\t' && (unicode.IsControl(r) || (r > unicode.MaxLatin1 && unicode.Is(unicode.Bidi_Control, r))) {
		return utf8.RuneError
	}
	return r
}

// parseQuery drops empty values, which forms submit for unused fields. It keeps
// their names, so that unknown ones are rejected.
func parseQuery(raw string) (url.Values, error) {
	query, err := url.ParseQuery(raw)
	if err != nil {
		return nil, fmt.Errorf("malformed query string: %w", err)
	}
	for name, values := range query {
		for i := range values {
			values[i] = strings.TrimSpace(values[i])
		}
		query[name] = slices.DeleteFunc(values, func(v string) bool { return v == "" })
	}
	return query, nil
}

// only rejects other parameters, and repeated ones.
func (r *request) only(names ...string) error {
	for _, name := range slices.Sorted(maps.Keys(r.query)) {
		switch {
		case len(names) == 0:
			return fmt.Errorf("unknown parameter %q: this page has none", name)
		case !slices.Contains(names, name):
			return fmt.Errorf("unknown parameter %q: want %s", name, strings.Join(names, ", "))
		case len(r.query[name]) > 1:
			return fmt.Errorf("parameter %q is repeated: this page takes one value", name)
		}
	}
	return nil
}

// link returns a URL from pairs of names and values, without the empty values.
func link(path string, pairs ...string) string { return relink(path, nil, pairs...) }

// relink is link on top of an existing query. An empty value removes its name.
func relink(path string, base url.Values, pairs ...string) string {
	query := url.Values{}
	maps.Copy(query, base)
	for pair := range slices.Chunk(pairs, 2) {
		query.Del(pair[0])
		if pair[1] != "" {
			query.Set(pair[0], pair[1])
		}
	}
	return strings.TrimSuffix(path+"?"+query.Encode(), "?")
}

// templates holds each page's template, combined with the shared ones.
type templates struct {
	byName map[string]*template.Template
	// base is the path under which the browser sees the UI, such as "/causeway",
	// or empty. Links in Go lack it: templates put {{base}} before each URL.
	base string
}

func parseTemplates(base string) (templates, error) {
	all := templates{map[string]*template.Template{}, base}
	for name := range strings.FieldsSeq("overview map flows services service gateways policies policy error") {
		t := template.New(name).Funcs(templateFuncs).Funcs(template.FuncMap{"base": func() string { return base }})
		_, err := t.ParseFS(files, "templates/layout.html", "templates/parts.html", "templates/events.html",
			"templates/"+name+".html")
		if err != nil {
			return templates{}, err
		}
		all.byName[name] = t
	}
	return all, nil
}

// staticTypes does not depend on the machine's MIME tables, which may be wrong.
var staticTypes = map[string]string{"css": "text/css; charset=utf-8", "js": "text/javascript; charset=utf-8", "svg": "image/svg+xml"}

func serveStatic(w http.ResponseWriter, r *http.Request, name string) {
	content, err := files.ReadFile("static/" + name)
	if err != nil {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", staticTypes[name[strings.LastIndexByte(name, '.')+1:]])
	_, _ = w.Write(content) // fails only if the tab has gone
}
