package apicheck

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"strings"
	"testing"
)

// module is a set of type-checked packages that can import each other.
type module []*types.Package

func (m module) Import(path string) (*types.Package, error) { return find(m, path), nil }

func (m module) with(t *testing.T, path, source string) module {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "a.go", source, 0)
	if err != nil {
		t.Fatal(err)
	}
	p, err := (&types.Config{Importer: m}).Check(path, files, []*ast.File{file}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return append(m, p)
}

func TestMovedTypesAreStillCompared(t *testing.T) {
	old := module{}.
		with(t, exporter, `package kvstore; type Op struct{ Key string }; func Do(...Op) {}`).
		with(t, "causeway/user", `package user; import "causeway/kvstore"; func Use(kv.Op) {}`)
	for _, c := range []struct{ field, export, params, want string }{
		{"Key string", "type Op = kv.Op", "kv.Op", ""},
		{"Key int", "type Op = kv.Op", "kv.Op", "Op.Key: changed"},
		{"Key string", "type Op = kv.Op", "kv.Op, int", "Use: changed"},
		{"Key string", "type Op struct{ Key string }; var _ kv.Op", "kv.Op", "Use: changed"},
	} {
		now := module{}.
			with(t, declarer, `package kv; type Op struct{ `+c.field+` }`).
			with(t, exporter, `package kvstore; import "causeway/internal/kv"; `+c.export+`; func Do(...Op) {}`).
			with(t, "causeway/user", `package user; import "causeway/internal/kv"; func Use(`+c.params+`) {}`)
		got := strings.Join(breaks(old, now), "\n")
		if !strings.Contains(got, c.want) || (c.want == "" && got != "") {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
