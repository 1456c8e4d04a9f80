package l7

import (
	"net/http"
	"regexp"
	"testing"

	"causeway/lb/routing"
)

func TestIngressGeneratesRequestIDs(t *testing.T) {
	e := newEdge(t, nil, plain)
	asked := make(chan string, 1)
	sso := e.httpService(t, "sso", func(_ http.ResponseWriter, r *http.Request) {
		asked <- r.Header.Get("X-Request-ID")
	}, nil)
	web := e.httpService(t, "web", nil, nil)
	allEngines(t, func(t *testing.T, http2, toHTTP2 bool) {
		web.HTTP2 = toHTTP2
		e.route(routing.KindIngress, "web",
			under("/", web, routing.Filter{Auth: &routing.Auth{URL: "http://sso/", Backend: &sso}}))
		c := clientOf(t, e.address, http2, nil)
		last := ""
		for range 2 {
			id := send(t, c, "GET http://a.test/").seen.Header.Get("X-Request-ID")
			if !regexp.MustCompile(`^[0-9a-f]{32}$`).MatchString(id) || id == last {
				t.Errorf("the ID is %q after %q", id, last)
			}
			want(t, "the authorization server's ID", <-asked, id)
			last = id
		}
	})
}

func TestIngressSendsHSTSOnlyOverHTTPS(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		e := newEdge(t, nil, plain)
		rule := under("/", e.httpService(t, "web", nil, nil))
		rule.HSTS = "max-age=60"
		e.route(routing.KindIngress, "web", rule)
		got := send(t, clientOf(t, e.address, http2, nil), "GET http://a.test/")
		want(t, "over HTTP", got.Header.Get("Strict-Transport-Security"), "")

		pair := e.certificate("a", "a.test")
		e.listen(https("web", "", pair))
		got = send(t, clientOf(t, e.address, http2, trusting(pair)), "GET https://a.test/")
		want(t, "over HTTPS", got.Header.Get("Strict-Transport-Security"), rule.HSTS)
	})
}
