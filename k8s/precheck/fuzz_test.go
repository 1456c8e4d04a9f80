package precheck

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"
)

// FuzzDocuments checks that a report's line numbers lead to the documents.
func FuzzDocuments(f *testing.F) {
	for _, seed := range []string{
		"# comment\na: 1\n---\n\nkind: b\n...\n--- {c: 1}\n", "\xff\xfea\x00:\x00 \x001\x00\r\x00\n\x00",
		"\ufeff%YAML 1.1\r\n---\r\na: [\r\n", `{"a":1} {"b":2}`, "a: {{ .Values }}\n\x1a",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		text := DecodeText(data)
		if !utf8.ValidString(text) || strings.Contains(text, "\r") {
			t.Fatalf("%q is decoded as %q", data, text)
		}

		lines := strings.Split(text, "\n")
		for _, d := range SplitDocuments(text) {
			first, _, _ := strings.Cut(d.Text, "\n")
			if d.Line < 1 || d.Line > len(lines) || !strings.HasSuffix(lines[d.Line-1], first) {
				t.Errorf("%q does not begin in line %d of %q", d.Text, d.Line, text)
			}

			values, err := d.ToJSON(true)
			for _, value := range values {
				if err == nil && !json.Valid(value) {
					t.Errorf("%q becomes %q", d.Text, value)
				}
			}
		}
	})
}
