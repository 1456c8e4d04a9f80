package l7

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"causeway/lb/routing"
)

func pagesOf(pages ...routing.ErrorPage) routing.Filter {
	return routing.Filter{ErrorPages: &routing.ErrorPages{Pages: pages}}
}

func TestGatewayErrorPagesReplaceItsOwnErrors(t *testing.T) {
	page := noise(routing.MaxPage)
	pages := pagesOf(routing.ErrorPage{Statuses: []int{403, 413, 502, 503, 504}, ContentType: "text/html", Body: page})
	allVersions(t, func(t *testing.T, b *bodyBed) {
		rule := b.rule(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/broken":
				panic(http.ErrAbortHandler)
			case "/slow":
				<-r.Context().Done()
			default:
				io.Copy(io.Discard, r.Body)
				http.Error(w, "the backend's", http.StatusServiceUnavailable)
			}
		}, pages)
		rule.MaxBody = 10
		slow := under("/slow", rule.Backends[0], pages)
		slow.HeaderTimeout = 50 * time.Millisecond
		b.route(routing.KindHTTPRoute, "web", rule, slow,
			under("/denied", rule.Backends[0],
				routing.Filter{Sources: &routing.Sources{Deny: cidrs("127.0.0.0/8")}}, pages),
			under("/none", routing.Backend{Port: "80", Weight: 1}, pages))
		for _, test := range []struct {
			line   string
			body   io.Reader
			status string
		}{
			{"GET /denied", nil, "403"},
			{"POST /", strings.NewReader("eleven byte"), "413"},
			{"POST /", io.MultiReader(strings.NewReader("eleven byte")), "413"},
			{"POST /broken", nil, "502"},
			{"GET /none", nil, "503"},
			{"POST /slow", nil, "504"},
		} {
			if got := b.summary(b.start(test.line, test.body), "Content-Type"); got != test.status+"|text/html|"+page {
				t.Errorf("%s: got %.60q, want %s with the page", test.line, got, test.status)
			}
		}
		want(t, "HEAD", b.summary(b.start("HEAD /none", nil), "Content-Length"), "503|"+strconv.Itoa(len(page))+"|")
		want(t, "the backend's", b.summary(b.start("POST /", nil)), "503|the backend's\n")
		if b.clientHTTP2 {
			call := b.start("POST /none", nil, "Content-Type", "application/grpc")
			want(t, "gRPC", b.summary(call, "Content-Type", "Grpc-Status"), "200|application/grpc|14|")
		}
	})
}

func TestGatewayErrorPagesReplaceABackendsErrors(t *testing.T) {
	long := noise(300 << 10)
	allVersions(t, func(t *testing.T, b *bodyBed) {
		b.serve(func(w http.ResponseWriter, r *http.Request) {
			headersFromQuery(w, r)
			status, _ := strconv.Atoi(r.Header.Get("Status"))
			size, _ := strconv.Atoi(r.URL.Path[1:])
			w.WriteHeader(status)
			io.WriteString(w, long[:size])
		}, compressing, pagesOf(routing.ErrorPage{Statuses: []int{200, 401}, Body: "Sorry", Backends: true}))
		const query = "?www-authenticate=Basic&retry-after=5&etag=%22v1%22&content-encoding=br&content-type=text/html"
		headers := []string{
			"Www-Authenticate", "Retry-After", "Etag", "Content-Encoding", "Content-Type", "Content-Length",
		}
		const replaced = "401|Basic|5|||text/plain; charset=utf-8|5|"
		for _, size := range []int{0, 10, len(long), 10} {
			path := "/" + strconv.Itoa(size)
			want(t, path, b.summary(b.start("GET "+path+query, nil, "Status", "401"), headers...), replaced+"Sorry")
			want(t, "HEAD", b.summary(b.start("HEAD "+path+query, nil, "Status", "401"), headers...), replaced)
			want(t, "the next response", b.summary(b.start("GET /3", nil, "Status", "200")), "200|"+long[:3])
		}
		want(t, "another status", b.summary(b.start("GET /3", nil, "Status", "404")), "404|"+long[:3])
	})
}
