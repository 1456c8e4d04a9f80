package cilium

import (
	"encoding/json"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzHandover(f *testing.F) {
	fuzzdoc.Run(f, []string{
		"", `{"all":true,"finished":true}` + "\n", `{"all":true,"services":{"a/*":false,"a/x":true}}`,
		`{"all":true},"services":{"a/x":false}}`,
	}, func(t *testing.T, text []byte) {
		h, err := ParseHandover(string(text))
		if err != nil {
			return
		}
		if len(text) > 0 && !json.Valid(text) {
			t.Errorf("invalid JSON was accepted as %s", h)
		}
		for _, taken := range []bool{true, false} {
			next, err := ParseHandover(h.With(taken, "a/x").String())
			if err != nil || next.Covers("a/x") != taken || next.Covers("a/y") != h.Covers("a/y") {
				t.Errorf("setting a/x to %t gives %s: %v", taken, next, err)
			}
		}
	})
}
