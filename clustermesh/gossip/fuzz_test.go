package gossip

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// FuzzRecords covers the values of deltas, which FuzzMessage cannot sign.
func FuzzRecords(f *testing.F) {
	f.Add(encode(&facts{Speaker: true, Unreachable: lostWest, HPKEKey: make([]byte, 32)}), uint64(0))
	for _, state := range slices.Sorted(maps.Keys(severity)) {
		f.Add(encode(&verdict{State: state, Reason: "silent", Since: 1 << 60}), severity[state])
	}
	f.Fuzz(func(t *testing.T, value []byte, sequence uint64) {
		d := &Delta{Value: value, Sequence: sequence}
		if got, err := decodeFacts(d); err == nil {
			if _, err := decodeFacts(&Delta{Value: encode(&got)}); err != nil {
				t.Errorf("%+v cannot be sent again: %v", got, err)
			}
		}
		if got, err := decodeVerdict(d); err == nil {
			if _, err := time.UnixMilli(got.Since).MarshalJSON(); err != nil {
				t.Errorf("status cannot show %+v: %v", got, err)
			}
		}
		parseMeta(value)
	})
}

func FuzzKeyFile(f *testing.F) {
	f.Add([]byte(changedLine + "17\n# a comment\n" + strings.Repeat("A", 43) + "=\r\n" + strings.Repeat("Q", 43) + "="))
	file := keyFile(filepath.Join(f.TempDir(), "keys"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if err := os.WriteFile(string(file), text, 0o600); err != nil {
			t.Fatal(err)
		}
		ring, err := file.read()
		if err != nil {
			return
		}
		want := 0
		for line := range bytes.Lines(text) {
			if _, err := ParseKey(string(line)); err == nil {
				want++
			}
		}
		if len(ring.Keys) != want || ring.At > maxRingAt {
			t.Errorf("got %d keys of time %d, want %d", len(ring.Keys), ring.At, want)
		}
	})
}
