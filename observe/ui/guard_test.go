package ui

import (
	"net/http"
	"strings"
	"testing"
)

func TestListensOnLoopbackOnly(t *testing.T) {
	for _, address := range []string{":0", "0.0.0.0:0", "[::]:0", "192.0.2.1:0", "localhost.example:0", "127.0.0.1", "127.0.0.1:http", "127.0.0.1:70000"} {
		if listener, err := Listen(address); err == nil {
			listener.Close()
			t.Errorf("%q was accepted", address)
		} else if !strings.Contains(err.Error(), "127.0.0.1") {
			t.Errorf("%q: the error does not say what to use: %v", address, err)
		}
	}
	listener, err := Listen("localhost:0")
	if err != nil {
		t.Fatal(err)
	}
	listener.Close()
}

func TestGuard(t *testing.T) {
	base := start(t, Source{newMesh(t).agent("east")})
	link := []string{"Sec-Fetch-Site", "cross-site", "Sec-Fetch-Mode", "navigate", "Sec-Fetch-Dest"}
	for _, c := range []struct {
		method, path string
		headers      []string
		want         int
	}{
		{"GET", "/", nil, 200},
		{"HEAD", "/", nil, 200},
		{"GET", "/", []string{"Host", "localhost:9999"}, 200},
		{"GET", "/", []string{"Host", "[::1]"}, 200},
		{"GET", "/", append(link, "document"), 200},
		{"GET", "/static/main.js", nil, 200},
		{"GET", "/", append(link, "iframe"), 403},
		{"GET", "/", []string{"Host", "rebound.example"}, 403},
		{"GET", "/static/main.js", []string{"Host", "127.0.0.1.example:80"}, 403},
		{"GET", "/", []string{"Origin", "http://localhost:1"}, 403},
		{"GET", "/", []string{"Sec-Fetch-Site", "same-site", "Sec-Fetch-Mode", "no-cors"}, 403},
		{"POST", "/", nil, 405},
		{"DELETE", "/v1/services/shop/cart", nil, 405},
		{"GET", "/v1/status", nil, 404},
		{"GET", "/static/", nil, 404},
		{"GET", "/static/..%2ftemplates%2flayout.html", nil, 404},
	} {
		resp, body := get(t, c.method, base+c.path, c.headers...)
		if resp.StatusCode != c.want || (c.want == http.StatusForbidden && strings.Contains(body, "east")) {
			t.Errorf("%s %s %v: got %d, want %d", c.method, c.path, c.headers, resp.StatusCode, c.want)
		}
		csp := resp.Header.Get("Content-Security-Policy")
		if !strings.Contains(csp, "default-src 'none'") || !strings.Contains(csp, "frame-ancestors 'none'") || strings.Contains(csp, "unsafe") ||
			resp.Header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s %s: weak headers: %v", c.method, c.path, resp.Header)
		}
	}
}
