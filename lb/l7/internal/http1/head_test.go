package http1

import (
	"strings"
	"testing"
)

func TestConnectionHeadersAreLimitedTogether(t *testing.T) {
	p := start(t, nil, web(t, echo))
	line := "Connection: " + strings.Repeat("a,", 300) + "\r\n"
	for lines, want := range map[int]string{1: "200", 2: "431"} {
		got, _ := p.raw(t, "GET / HTTP/1.1\r\nHost: a\r\n"+strings.Repeat(line, lines)+"\r\n")
		if len(got) != 1 || !strings.HasPrefix(got[0], want) {
			t.Errorf("%d headers: %q, want %s", lines, got, want)
		}
	}
}
