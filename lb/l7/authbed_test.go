package l7

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

// site is a backend behind a real proxy, and a client of it.
type site struct {
	*running
	t       *testing.T
	inMesh  bool
	http2   bool
	address string
	client  http.RoundTripper
	parent  routing.Parent
	backend routing.Backend
	reached atomic.Int32
}

// atEverySite runs a test at a gateway and in the mesh, over HTTP/1.1 and HTTP/2.
func atEverySite(t *testing.T, test func(t *testing.T, s *site)) {
	for _, place := range []string{"gateway", "mesh"} {
		t.Run(place, func(t *testing.T) {
			bothVersions(t, func(t *testing.T, http2 bool) { test(t, newSite(t, place == "mesh", http2)) })
		})
	}
}

func newSite(t *testing.T, inMesh, http2 bool) *site {
	s := &site{t: t, inMesh: inMesh, http2: http2}
	if inMesh {
		unrouted := httptest.NewServer(http.NotFoundHandler())
		t.Cleanup(unrouted.Close)
		s.running, s.address = serveWith(t, defaultEngines, lb.AppUnknown, nil,
			addr(t, unrouted.Listener.Addr().String()))
		<-s.acceptor.started
		s.feed.apply([]state.Update{{Client: &state.Client{
			Address: addr(t, s.address).Addr(), Endpoint: "buyers/pod", Workload: "Deployment/buyer",
		}}})
		s.parent.Service = routing.ServicePort{Service: webKey.Service, Port: webKey.Port}
	} else {
		e := newEdge(t, nil, plain)
		s.running = e.running
		s.address = e.address
		s.parent.Listener = routing.ListenerKey{Of: edgeID,
			Name: plain.Name}
	}
	s.client = clientOf(t, s.address, http2, nil)
	s.backend = s.httpService(t, "app", func(w http.ResponseWriter, r *http.Request) {
		s.reached.Add(1)
		got := describe("app", r)
		for name, values := range r.Trailer {
			got.Header[name] = append(got.Header[name], values...)
		}
		w.Header().Set("Set-Cookie", "app=1")
		json.NewEncoder(w).Encode(got)
	}, nil)
	return s
}

func (s *site) put(c routing.Change) { s.feed.apply([]state.Update{{Routing: &c}}) }

func (s *site) routeWith(filters ...routing.Filter) routing.Change {
	return routing.Change{Route: &routing.Route{
		ID:      routing.ID{Kind: routing.KindHTTPRoute, Namespace: webKey.Service.Namespace, Name: "app"},
		Parents: []routing.Parent{s.parent}, Rules: []routing.Rule{under("/", s.backend, filters...)},
	}}
}

func (s *site) protect(filters ...routing.Filter) { s.put(s.routeWith(filters...)) }

// lastCheck returns what an authorization server was asked before it responded.
func lastCheck[T any](t *testing.T, asked <-chan T) T {
	t.Helper()
	if len(asked) == 0 {
		t.Fatal("the authorization server was not asked")
	}
	return <-asked
}

// reply is a response, and what the backend has seen if it was reached.
type reply struct {
	outcome
	text string
}

// ask sends "METHOD TARGET [BODY]". Headers that start with "+" are trailers. It
// fails the test if a request that was not admitted has reached the backend.
func (s *site) ask(line string, headers ...string) reply {
	s.t.Helper()
	words := append(strings.SplitN(line, " ", 3), "")
	request, _ := http.NewRequestWithContext(s.t.Context(), words[0], "http://a.test/", strings.NewReader(words[2]))
	request.URL.Opaque = words[1]
	request.Trailer = http.Header{}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		if name, isTrailer := strings.CutPrefix(name, "+"); isTrailer {
			if !s.http2 {
				name = "X-Harmless" // See TestForgedTrailerFailsOverHTTP1.
			}
			request.Trailer.Add(name, value)
			request.ContentLength = -1
		} else {
			request.Header.Add(name, value)
		}
	}
	before := s.reached.Load()
	response, err := s.client.RoundTrip(request)
	if err != nil {
		s.t.Fatalf("%s: %v", line, err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	r := reply{outcome{Response: response}, string(body)}
	if json.Unmarshal(body, &r.seen) != nil && s.reached.Load() != before {
		s.t.Errorf("%s: the backend was reached, but the client got %s", line, response.Status)
	}
	return r
}

// forwarded returns all values that the backend got for a header, in any spelling.
func (r reply) forwarded(name string) string {
	var all []string
	for key, values := range r.seen.Header {
		if routing.SameVariable(key, name) {
			all = append(all, values...)
		}
	}
	slices.Sort(all)
	return strings.Join(all, "|")
}

// cookies returns the response's Set-Cookie headers.
func (r reply) cookies() string {
	return strings.Join(slices.Sorted(slices.Values(r.Header["Set-Cookie"])), "|")
}

// forging adds all the ways in which a client can claim to be the user root.
func forging(headers ...string) []string {
	return append(headers, "X-User: root", "X_User: root", "X.User: root", "+X-User: root")
}
