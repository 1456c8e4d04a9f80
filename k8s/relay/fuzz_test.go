package relay

import (
	"bytes"
	"testing"
)

// FuzzOpen covers the key and data that a user writes into a session.
func FuzzOpen(f *testing.F) {
	f.Add(bytes.Repeat([]byte{9}, 32), 1, []byte("GET /status HTTP/1.1\r\n"))
	f.Fuzz(func(t *testing.T, key []byte, part int, data []byte) {
		k, err := newKeys(false)
		if err != nil {
			t.Fatal(err)
		}
		if k.deriveShared(key) != nil {
			return
		}
		for _, forged := range [][]byte{data, k.seal(part, data)} {
			if opened, err := k.open(part, forged); err == nil && len(opened) > 0 {
				t.Errorf("accepted the unsealed or reflected data %q", opened)
			}
		}
	})
}
