package peercmd

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

func TestMTUOfBothDirections(t *testing.T) {
	for want, mtu := range map[string][2]int{"": {0, 0}, "1450": {1450, 1450}, "1400": {0, 1400}, "1390": {1390, 0}, "1450 / 1350": {1450, 1350}} {
		if got := mtuCell(api.Peer{Out: api.Path{MTU: mtu[0]}, In: api.Path{MTU: mtu[1]}}); got != want {
			t.Errorf("%v: got %q, want %q", mtu, got, want)
		}
	}
}

// The peer stays connected, and the recent change is noted below the table.
func TestReducedPathMTUIsHealthy(t *testing.T) {
	for _, isNew := range []bool{true, false} {
		peer := api.Peer{Name: "west", ID: 2, State: render.PeerConnected, Out: api.Path{
			OK: true, Known: true, MTU: 1290, Narrowed: true, Note: "path MTU: kept to 1290", NoteIsNew: isNew,
		}, In: api.Path{OK: true, Known: true, MTU: 1390}}
		var out strings.Builder
		printPeers(&render.Printer{W: &out}, []api.Peer{peer})
		if !strings.Contains(out.String(), "1290 narrowed / 1390") || strings.Contains(out.String(), "\n  west: path MTU: kept to 1290\n") != isNew {
			t.Errorf("new %v:\n%s", isNew, out.String())
		}
		if text := pathText(&render.Printer{W: &out}, peer.Out); !strings.Contains(text, "pod MTU 1290 (narrowed), path MTU: kept to 1290") || !strings.HasPrefix(text, "ok") {
			t.Errorf("got %q", text)
		}
	}
}
