package cli

import (
	"io"
	"strings"
	"testing"
)

func TestTextFromWindows(t *testing.T) {
	for _, text := range []string{"ok\r\n", "\xef\xbb\xbfok\r\n", "\xff\xfeo\x00k\x00\r\x00\n\x00"} {
		e := &Console{In: strings.NewReader(text)}
		if got, err := io.ReadAll(e.TextIn()); string(got) != "ok\r\n" || err != nil {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
}
