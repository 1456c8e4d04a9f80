package l7

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/lb/routing"
)

// bodyBed is a gateway with one route, and a client that leaves bodies as they are.
type bodyBed struct {
	*edge
	client                    *http.Transport
	clientHTTP2, backendHTTP2 bool
}

// allVersions runs a test for each combination of client and backend protocol.
func allVersions(t *testing.T, test func(*testing.T, *bodyBed)) {
	t.Parallel()
	for i := range 4 {
		t.Run(fmt.Sprintf("HTTP%dToHTTP%d", 1+i/2, 1+i%2), func(t *testing.T) {
			t.Parallel()
			b := &bodyBed{edge: newEdge(t, nil, plain), clientHTTP2: i/2 == 1, backendHTTP2: i%2 == 1}
			b.client = clientOf(t, b.address, b.clientHTTP2, nil)
			b.client.DisableCompression = true
			test(t, b)
		})
	}
}

// rule returns a rule for all paths, with a backend that runs h.
func (b *bodyBed) rule(h http.HandlerFunc, filters ...routing.Filter) routing.Rule {
	backend := b.httpService(b.t, "web", h, nil)
	backend.HTTP2 = b.backendHTTP2
	return under("/", backend, filters...)
}

func (b *bodyBed) serve(h http.HandlerFunc, filters ...routing.Filter) {
	b.route(routing.KindHTTPRoute, "web", b.rule(h, filters...))
}

// start sends "METHOD PATH" with headers given as names and values.
func (b *bodyBed) start(line string, body io.Reader, headers ...string) *http.Response {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Minute)
	b.t.Cleanup(cancel)
	method, path, _ := strings.Cut(line, " ")
	request, _ := http.NewRequestWithContext(ctx, method, "http://a.test"+path, body)
	for h := range slices.Chunk(headers, 2) {
		request.Header.Add(h[0], h[1])
	}
	response, err := b.client.RoundTrip(request)
	if err != nil {
		b.t.Fatalf("%s: %v", line, err)
	}
	b.t.Cleanup(func() { response.Body.Close() })
	return response
}

func (b *bodyBed) read(body io.Reader) string {
	b.t.Helper()
	all, err := io.ReadAll(body)
	if err != nil {
		b.t.Fatalf("after %d bytes of the body: %v", len(all), err)
	}
	return string(all)
}

// summary returns a response's status, some of its headers and its body.
func (b *bodyBed) summary(r *http.Response, headers ...string) string {
	b.t.Helper()
	parts := []string{fmt.Sprint(r.StatusCode)}
	for _, name := range headers {
		parts = append(parts, strings.Join(r.Header.Values(name), ", "))
	}
	return strings.Join(append(parts, b.read(r.Body)), "|")
}

// headersFromQuery sets the response headers that the query lists.
func headersFromQuery(w http.ResponseWriter, r *http.Request) {
	for name, values := range r.URL.Query() {
		w.Header()[http.CanonicalHeaderKey(name)] = values
	}
}
