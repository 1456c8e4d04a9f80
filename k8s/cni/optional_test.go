package cni

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"causeway/agent/api"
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
