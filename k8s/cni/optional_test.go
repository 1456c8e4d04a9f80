package cni

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/containernetworking/cni/pkg/skel"

	"causeway/observe/api"
)

func TestWithoutAgent(t *testing.T) {
	for _, tc := range []struct{ chained, marker, ok bool }{
		{true, true, true}, {true, false, false}, {false, true, false},
	} {
		socket := filepath.Join(t.TempDir(), "s")
		if tc.marker {
			if err := os.WriteFile(api.OptionalMarker(socket), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		c := &call{
			conf: &Config{Chained: tc.chained, Socket: socket}, client: api.NewClient(socket),
			log: slog.New(slog.DiscardHandler),
		}
		defer c.client.Close()
		p := &Plugin{}
		if err := p.status(t.Context(), c); (err == nil) != tc.ok {
			t.Errorf("%+v: STATUS: %v", tc, err)
		}
		if err := p.gc(t.Context(), c); (err == nil) != tc.ok {
			t.Errorf("%+v: GC: %v", tc, err)
		}
	}
}

func TestMarkerBehindSymlink(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.Symlink("real", filepath.Join(dir, "link")),
		os.WriteFile(api.OptionalMarker(filepath.Join(dir, "real")), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	c := &call{conf: &Config{Chained: true, Socket: filepath.Join(dir, "link")}}
	if !c.canSkipAgent(api.ErrNoAgent) {
		t.Error("pods wait for an optional agent")
	}
}

// An agent that tells a pod to wait overrides a stale marker, even if it then
// stops responding.
func TestHeldPodIgnoresMarker(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", socket)
	if err = errors.Join(err, os.WriteFile(api.OptionalMarker(socket), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var requests atomic.Int32
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) > 1 {
			cancel()
		}
		api.Answer(w, nil, api.Unavailable("a policy selects it"))
	})}
	go server.Serve(listener)
	defer server.Close()
	c := &call{
		CmdArgs: &skel.CmdArgs{}, conf: &Config{Chained: true, Socket: socket}, client: api.NewClient(socket),
		log: slog.New(slog.DiscardHandler),
	}
	defer c.client.Close()
	if _, err := c.attach(ctx, &pod{}, nil); err == nil || c.canSkipAgent(context.DeadlineExceeded) {
		t.Errorf("the pod starts: %v", err)
	}
}
