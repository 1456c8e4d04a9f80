package main

import (
	"go/format"
	"testing"
)

func TestFix(t *testing.T) {
	for _, c := range []struct{ name, before, after string }{
		{"assignment", "if x = f(); x > 0 {\n}", "x = f()\nif x > 0 {\n}"},
		{"call", "if f(); x > 0 {\n}", "f()\nif x > 0 {\n}"},
		{"comment", "// why\nif n++; n > 1 { // when\n}", "// why\nn++\nif n > 1 { // when\n}"},
		{"switch", "switch n++; {\n}", "n++\nswitch {\n}"},
		{"independent steps", "if m.inUse[k], m.dirty = s, true; ok {\n}", "m.inUse[k] = s\nm.dirty = true\nif ok {\n}"},
		{"swap", "if a, b = b, a; ok {\n}", "a, b = b, a\nif ok {\n}"},
		{"later call", "if a, b = 1, f(); ok {\n}", "a, b = 1, f()\nif ok {\n}"},
		{"later field", "if p, p.x = q, 1; ok {\n}", "p, p.x = q, 1\nif ok {\n}"},
		{"else", "if a {\nf()\n} else if n++; b {\n} else {\n}", "if a {\nf()\n} else {\nn++\nif b {\n} else {\n}\n}"},
		{"else after return", "if a {\nreturn\n} else if n++; b {\n}", "if a {\nreturn\n}\nn++\nif b {\n}"},
		{
			"else that needs a name", "if a := f(); a {\nreturn\n} else if n++; a {\n}",
			"if a := f(); a {\nreturn\n} else {\nn++\nif a {\n}\n}",
		},
		{"mixed", "x = a && b || c || d && e && f", "x = (a && b) || c || (d && e && f)"},
		{"both", "if x = a || b && c; x {\n}", "x = a || (b && c)\nif x {\n}"},

		{"fields", "s.a, s.b = s.c, len(x)", "s.a = s.c\ns.b = len(x)"},
		{"old value", "old, s.x = s.x, nil", "old = s.x\ns.x = nil"},
		{"new names", "a, b := f(), g()", "a := f()\nb := g()"},
		{"old and new name", "a := 0\na, b := 1, 2", "a := 0\na = 1\nb := 2"},

		{name: "shadowing", before: "a, b := 1, a"},
		{name: "method", before: "s.a, b = 1, s.f()"},
		{name: "whole struct", before: "s.a, b = 1, s"},
		{name: "another pointer", before: "p.next, b = nil, q.next"},
		{name: "through a pointer", before: "*p, b = v, q.x"},
		{name: "index", before: "i, list[i] = 1, 2"},
		{name: "element", before: "list[i], b = 1, other[j]"},
		{name: "loop header", before: "for a, b := 0, 1; a < b; a++ {\n}"},
		{name: "declaration", before: "if x := f(); x > 0 {\n}"},
		{name: "error check", before: "if x, err = f(); err != nil {\n}"},
		{name: "parentheses", before: "x = a && (b || c)"},
	} {
		inFunction := func(body string) []byte {
			source, err := format.Source([]byte("package p\n\nfunc _() {\n" + body + "\n}\n"))
			if err != nil {
				t.Fatalf("%s: %v", c.name, err)
			}
			return source
		}
		if c.after == "" {
			c.after = c.before
		}

		got, err := fix(c.name, inFunction(c.before))
		if err != nil || string(got) != string(inFunction(c.after)) {
			t.Errorf("%s: got %v and\n%s", c.name, err, got)
		}
	}
}
