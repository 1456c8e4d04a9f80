package http2

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

// webClient speaks HTTP/2 without TLS.
func webClient(t testing.TB) *http.Client {
	transport := &http.Transport{Protocols: new(http.Protocols), DisableCompression: true}
	transport.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

// If the connection breaks after a backend has received a request, the backend
// may have executed it.
func TestOnlyIdempotentRequestsAreRepeated(t *testing.T) {
	for _, test := range []struct {
		method, kind string
		tries        int64
		status, grpc string
	}{
		{"POST", "text/plain", 1, "502 Bad Gateway", ""},
		{"POST", "application/grpc", 1, "200 OK", "14"},
		{"PUT", "text/plain", 3, "502 Bad Gateway", ""},
	} {
		t.Run(test.method+" of "+test.kind, func(t *testing.T) {
			var taken atomic.Int64
			dies := func(r *raw, _ uint32) {
				taken.Add(1)
				r.Close()
			}
			p := newProxy(t, nil, scriptedBackend(t, dies), scriptedBackend(t, dies), scriptedBackend(t, dies))
			ask, _ := http.NewRequest(test.method, "http://"+p.address+"/pay", strings.NewReader("5 pounds"))
			ask.Header.Set("Content-Type", test.kind)
			answer, err := webClient(t).Do(ask)
			if err != nil {
				t.Fatal(err)
			}
			answer.Body.Close()
			if answer.Status != test.status || answer.Header.Get("Grpc-Status") != test.grpc {
				t.Errorf("%s, gRPC %s", answer.Status, answer.Header.Get("Grpc-Status"))
			}
			if n := taken.Load(); n != test.tries {
				t.Errorf("%d backends got it, want %d", n, test.tries)
			}
		})
	}
}
