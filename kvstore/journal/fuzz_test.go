package journal

import (
	"bytes"
	"testing"
)

func FuzzScan(f *testing.F) {
	f.Add(appendRecord(appendRecord(appendRecord(nil, "a", []byte("1"), false), "b", nil, false), "a", nil, true))
	f.Fuzz(func(t *testing.T, body []byte) {
		file := append(make([]byte, headerSize), body...)
		seen := map[string]bool{}
		_ = scanLive(bytes.NewReader(file), int64(len(file)), func(r record) error {
			key := string(r.key())
			if seen[key] || !bytes.Contains(body, appendRecord(nil, key, r.value(), false)) {
				t.Errorf("the record %q is repeated, deleted or damaged", r)
			}
			seen[key] = true
			return nil
		})
	})
}
