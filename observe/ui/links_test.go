package ui

import (
	"html"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
)

var urlAttribute = regexp.MustCompile(` (?:href|src|action)="([^"#][^"]*)"`)

// TestLinksKeepTheBasePath follows one link of each form from each page.
func TestLinksKeepTheBasePath(t *testing.T) {
	t.Parallel()
	const base = "/causeway"
	m := newMesh(t)
	m.send(few...)
	m.send(call{from: "east/ops/probe", to: denial.to, port: denial.port, fate: "unnamed"})
	s, err := newServer(m.sources())
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	if s.pages, err = parseTemplates(base); err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.StripPrefix(base, s.handler()))
	defer server.Close()
	await(t, server.URL+base+"/", "Find the policy", "shop/cart")
	await(t, server.URL+base+"/map", "frontend")

	values := regexp.MustCompile(`=[^&]*`)
	seen := map[string]bool{}
	queue := []string{base + "/", base + "/map?window=2h", base + "/no/such/page"}
	for i := 0; i < len(queue); i++ {
		resp, page := get(t, http.MethodGet, server.URL+queue[i])
		if i >= 3 && resp.StatusCode != http.StatusOK {
			t.Errorf("%s: got status %d", queue[i], resp.StatusCode)
		}
		for _, match := range urlAttribute.FindAllStringSubmatch(page, -1) {
			target := html.UnescapeString(match[1])
			form := values.ReplaceAllString(target, "")
			if !strings.HasPrefix(target, base+"/") {
				t.Fatalf("%s links to %s", queue[i], target)
			} else if !seen[form] && !strings.Contains(queue[i], "/flows?") {
				seen[form] = true
				queue = append(queue, target)
			}
		}
	}
	for _, form := range []string{"/static/main.js", "/service?name", "/map?select&to", "/denial?cluster&from&port&protocol&to"} {
		if !seen[base+form] {
			t.Errorf("found no link of the form %s", form)
		}
	}
}
