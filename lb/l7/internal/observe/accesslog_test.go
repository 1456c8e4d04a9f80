package observe

import (
	"bytes"
	"fmt"
	"testing"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

func TestAccessLogDropsAndCountsWithoutAReader(t *testing.T) {
	lines := NewAccessLog()
	o, err := New(Config{AccessLog: 100, Lines: lines})
	if err != nil {
		t.Fatal(err)
	}
	port := balance.NewTable().Unbalanced(lb.PortKey{})
	const requests = 10_000
	for range requests {
		o.Begin(port, exchange.HTTP1)
		o.End(&exchange.Record{
			Protocol: exchange.HTTP1, Client: &exchange.Client{}, Port: port, Path: bytes.Repeat([]byte("/a"), 5000),
		})
	}
	text := lines.take()
	dropped := requests - bytes.Count(text, []byte(`"type":"access",`))
	if dropped == 0 || len(text) > accessLogBytes+4096 ||
		!bytes.HasSuffix(text, fmt.Appendf(nil, `"type":"access-dropped","count":%d}`+"\n", dropped)) {
		t.Errorf("%d lines are missing in %d bytes, which end with %s", dropped, len(text), text[len(text)-100:])
	}
	if again := lines.take(); len(again) > 0 {
		t.Errorf("the next read has %s", again)
	}
}

func TestReferrerHasNoCredentials(t *testing.T) {
	for url, want := range map[string]string{
		"":                                  "",
		"https://a.test":                    "https://a.test",
		"https://me:secret@a.test/b?secret": "https://a.test/b",
		"https://a.test?next=//x@secret/":   "https://a.test",
		"https://a.test/b;secret/c#secret":  "https://a.test/b",
		"/b?next=https://secret":            "/b",
		"//me:secret@a.test/b":              "//a.test/b",
		"me:secret@a.test":                  "",
	} {
		if got := referrer([]byte(url)); got != want {
			t.Errorf("%q becomes %q, want %q", url, got, want)
		}
	}
}
