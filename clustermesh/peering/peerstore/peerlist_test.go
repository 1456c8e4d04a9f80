package peerstore

import (
	"log/slog"
	"slices"
	"testing"

	"causeway/internal/intent"
)

func TestComparePeers(t *testing.T) {
	linked := func(peer string, state intent.State) StoredIntent {
		i := intentAt(peer, nil)
		i.Link.Value.State = state
		return i
	}
	marked := intentAt("marked", nil)
	marked.Lost = true
	intents := []StoredIntent{
		linked("kept", intent.Active), linked("new", intent.Active), marked,
		linked("disconnected", intent.Disconnected), linked("left", intent.Ended),
	}

	current, missing := comparePeers([]string{"disconnected", "gone", "kept", "left", "marked"}, intents)
	if !slices.Equal(current, []string{"gone", "kept", "marked", "new"}) || !slices.Equal(missing, []string{"gone"}) {
		t.Errorf("the next list is %q, and %q are missing", current, missing)
	}
}

func TestSavedPeers(t *testing.T) {
	l := PeerList{Log: slog.New(slog.DiscardHandler)}
	for data, want := range map[string][]string{
		`{"ca":"ours","peers":["west","../x"]}`: {"west"},
		`{"ca":"former","peers":["west"]}`:      nil,
		`{"ca":"ours","peers":["we`:             nil,
	} {
		if got := l.decode([]byte(data), "ours"); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", data, got, want)
		}
	}
}
