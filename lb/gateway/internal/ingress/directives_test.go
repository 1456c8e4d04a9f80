package ingress

import (
	"fmt"
	"strings"
	"testing"
)

func TestParseDirectives(t *testing.T) {
	for snippet, want := range map[string]string{
		"":                                 "[]",
		"a b;c\r\n\td ;":                   "[{a [b] false } {c [d] false }]",
		"# a;\nb c#d; # e":                 "[{b [c#d] false }]",
		"a # b;\n c;":                      "[{a [c] false }]",
		`a "b; c" 'd "e"' "f\"g" h\;i "";`: `[{a [b; c d "e" f"g h\;i ] false }]`,
		`a ${b}c d"e";`:                    `[{a [${b}c d"e"] false }]`,
		`if ($a = "b") { c { d; } } e;`:    `[{if [($a = b )] true  c { d; } } {e [] false }]`,
		"a{b;}":                            "[{a [] true b;}]",
		"a b":                              `does not end with ";"`,
		"a;\n;":                            `line 2 has an unexpected ";"`,
		`a "b"c;`:                          "after a closing quote",
		"a { b;":                           "block without an end",
	} {
		all, err := parseDirectives(snippet)
		if (err != nil && !strings.Contains(err.Error(), want)) || (err == nil && fmt.Sprint(all) != want) {
			t.Errorf("%q: got %v and %v, want %s", snippet, all, err, want)
		}
	}
}

func FuzzParseDirectives(f *testing.F) {
	f.Add("a 'b' ${c} \\; # d\ne { f; }")
	f.Fuzz(func(t *testing.T, snippet string) {
		if all, err := parseDirectives(snippet); err != nil && all != nil {
			t.Errorf("%q has directives and an error", snippet)
		}
	})
}
