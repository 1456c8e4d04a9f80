package proxy

import (
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"causeway/lb/l7/state"
)

// proxyWith returns a process whose admin socket has a single call.
func proxyWith(t *testing.T, path, response string) *process {
	socket := filepath.Join(t.TempDir(), "admin")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}

	mux := http.NewServeMux()
	mux.HandleFunc("POST "+path, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, response) })
	server := &http.Server{Handler: mux}
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	return &process{admin: adminClient{socket}, exited: make(chan struct{})}
}

// The draining proxy is of a release that resets only connections to dead nodes.
func TestFailbackFailsWhileAProxyLacksIt(t *testing.T) {
	draining := proxyWith(t, state.ResetPath, "[0]")
	p := &Proxies{view: proxiesView{current: proxyWith(t, state.FailbackPath, "[2]"), retiring: []*process{draining}}}
	failbacks := []state.Failback{{Cluster: "east"}}

	count, _, err := p.FailBack(t.Context(), failbacks)
	if count != 2 || err == nil || !strings.Contains(err.Error(), draining.admin.socket) {
		t.Errorf("got %d resets and the error %v, want 2 and an error about the draining proxy", count, err)
	}

	close(draining.exited)
	if _, _, err := p.FailBack(t.Context(), failbacks); err != nil {
		t.Errorf("after its exit: %v", err)
	}
}
