package clitest

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"causeway/observe/api"
)

// FakeAgent serves canned responses, keyed by "METHOD path", on a Unix socket.
type FakeAgent struct {
	Socket    string
	Responses map[string]string
	Requests  []string   // "METHOD path body" of each request other than GET
	mu        sync.Mutex // for commands that send requests concurrently
}

func (a *FakeAgent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if r.Method != http.MethodGet {
		body, _ := io.ReadAll(r.Body)
		a.Requests = append(a.Requests, fmt.Sprintf("%s %s %s", r.Method, r.URL.RequestURI(), body))
	}
	response, ok := a.Responses[r.Method+" "+r.URL.Path]
	if !ok && r.URL.Path == api.PathObserve {
		api.Answer(w, nil, api.Unsupported("flows are turned off"))
		return
	}
	if !ok {
		w.WriteHeader(http.StatusNotFound)
		io.WriteString(w, `{"error":"there is no such thing"}`)
		return
	}
	if strings.HasPrefix(response, `{"error":`) {
		w.WriteHeader(http.StatusInternalServerError)
	}
	io.WriteString(w, response)
}

// NewFakeAgent starts a FakeAgent that runs until the test ends.
func NewFakeAgent(t *testing.T, responses map[string]string) *FakeAgent {
	t.Helper()
	a := &FakeAgent{Responses: responses}
	a.Socket = ServeAgent(t, a)
	return a
}

// ServeAgent serves h on a Unix socket, and returns the socket's path.
func ServeAgent(t *testing.T, h http.Handler) string {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "agent.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: h}
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(l) }()
	t.Cleanup(func() { _ = srv.Close(); <-done })
	return socket
}
