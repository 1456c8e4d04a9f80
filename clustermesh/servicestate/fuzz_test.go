package servicestate

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

// FuzzFindings follows a node's report to the record that the controller reads.
func FuzzFindings(f *testing.F) {
	const failedOver = `{"kind":"failed-over","to":["east"],"lost":[{"cluster":"west","why":"failing"}]}`

	fuzzdoc.Run(f, []string{
		`{"shop/web":` + failedOver + `,"shop/db":{"kind":"down"},"shop/cart":{"kind":"flapping","to":["a\nb"]}}`,
		failedOver,
	}, func(t *testing.T, value []byte) {
		asRecord := Decode(value)
		states := []State{asRecord}
		for _, s := range decodeFindings(value) {
			states = append(states, s)
		}

		for _, s := range states {
			record := s.encode()
			if again := Decode([]byte(record)).encode(); again != record {
				t.Errorf("%s is read back as %s", record, again)
			}
			if strings.ContainsAny(record, `\ `) {
				t.Errorf("%s has text other than names", record)
			}
			if worse(s, asRecord).encode() != worse(asRecord, s).encode() {
				t.Errorf("the worse of %+v and %+v depends on their order", s, asRecord)
			}
		}
	})
}

func FuzzServiceOf(f *testing.F) {
	for _, key := range []string{RecordsPrefix + "shop/web", RecordsPrefix + "shop/web/a", NodesPrefix + "n1"} {
		f.Add(key)
	}

	f.Fuzz(func(t *testing.T, key string) {
		if name, ok := ServiceOf(key); ok && RecordsPrefix+name.String() != key {
			t.Errorf("%q is taken for the key of %s", key, name)
		}
	})
}
