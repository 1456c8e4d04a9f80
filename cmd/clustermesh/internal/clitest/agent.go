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
)

// FakeAgent answers on a socket of its own with the bodies it is given, by "METHOD path".
type FakeAgent struct {
	Socket    string
	Responses map[string]string
	Requests  []string   // "METHOD path body" of what changes something
	mu        sync.Mutex // for commands that send requests concurrently
}

func (a *FakeAgent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if r.Method != http.MethodGet {
		body, _ := io.ReadAll(r.Body)
		a.Requests = append(a.Requests, fmt.Sprintf("%s %s %s", r.Method, r.URL.RequestURI(), body))
	}
	answer, ok := a.Responses[r.Method+" "+r.URL.Path]
	if !ok {
		w.WriteHeader(http.StatusNotFound)
		io.WriteString(w, `{"error":"there is no such thing"}`)
		return
	}
	if strings.HasPrefix(answer, `{"error":`) {
		w.WriteHeader(http.StatusInternalServerError)
	}
	io.WriteString(w, answer)
}

func NewFakeAgent(t *testing.T, answers map[string]string) *FakeAgent {
	t.Helper()
	a := &FakeAgent{Responses: answers}
	a.Socket = ServeAgent(t, a)
	return a
}

// ServeAgent answers with h on a socket, and returns that.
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
