package l7

import (
	"context"
	"io"
	"net/http"
	"testing"
	"time"

	"causeway/lb/routing"
)

// stallBed returns a client of a gateway that tolerates only short stalls.
func stallBed(t *testing.T, http2 bool, h http.HandlerFunc) func(method string, body io.Reader) *http.Response {
	t.Parallel()
	e := newEdge(t, func(c *Config) { c.Limits.StallTimeout = 200 * time.Millisecond }, plain)
	e.route(routing.KindHTTPRoute, "web", under("/", e.httpService(t, "web", h, nil)))
	c := clientOf(t, e.address, http2, nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return func(method string, body io.Reader) *http.Response {
		request, _ := http.NewRequestWithContext(ctx, method, "http://a.test/", body)
		response, err := c.RoundTrip(request)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { response.Body.Close() })
		return response
	}
}

func TestGatewayCutsAStalledBody(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		body, w := io.Pipe()
		defer w.Close()
		go io.WriteString(w, "a part")
		want(t, "status", stallBed(t, http2, nil)(http.MethodPost, body).StatusCode, http.StatusRequestTimeout)
	})
}

func TestGatewayCutsAClientThatDoesNotRead(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		released := make(chan struct{})
		stallBed(t, http2, func(w http.ResponseWriter, _ *http.Request) {
			defer close(released)
			for part := make([]byte, 64<<10); ; {
				if _, err := w.Write(part); err != nil {
					return
				}
			}
		})(http.MethodGet, nil)
		select {
		case <-released:
		case <-time.After(30 * time.Second):
			t.Error("the backend is still held")
		}
	})
}

// A quiet backend is not the client's stall, before or during the response.
func TestGatewayWaitsForASlowBackend(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		response := stallBed(t, http2, func(w http.ResponseWriter, _ *http.Request) {
			for range 2 {
				<-time.After(400 * time.Millisecond)
				io.WriteString(w, "event ")
				w.(http.Flusher).Flush()
			}
		})(http.MethodGet, nil)
		all, _ := io.ReadAll(response.Body)
		want(t, "response", string(all), "event event ")
	})
}
