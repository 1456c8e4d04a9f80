package causeway_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"slices"
	"testing"
)

// mostExports is how many names a room of the agent may export, methods aside.
const mostExports = 15

// TestRoomsHaveSmallDoors keeps what the agent's parts can know of each other
// small enough to read at a glance.
func TestRoomsHaveSmallDoors(t *testing.T) {
	doors := map[string][]string{}
	for _, f := range goFiles(t) {
		// agent/api is no room: it has a type for each answer of the local API.
		if f.test() || path.Dir(f.folder()) != "agent" || f.folder() == "agent/api" {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), f.path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		doors[f.folder()] = append(doors[f.folder()], exports(parsed)...)
	}
	if !slices.Contains(doors["agent/pods"], "New") {
		t.Fatalf("the rooms were not found: %v", doors)
	}
	for room, names := range doors {
		slices.Sort(names)
		// Files for different systems declare the same names.
		if names = slices.Compact(names); len(names) > mostExports {
			t.Errorf("%s exports %d names, and may export %d: hide what only it uses, or split it: %v", room, len(names), mostExports, names)
		}
	}
}

// exports returns the functions, types, constants and variables of a file that
// other packages can name.
func exports(f *ast.File) (names []string) {
	for _, decl := range f.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			if decl.Recv == nil {
				names = append(names, decl.Name.Name)
			}
		case *ast.GenDecl:
			for _, spec := range decl.Specs {
				switch spec := spec.(type) {
				case *ast.TypeSpec:
					names = append(names, spec.Name.Name)
				case *ast.ValueSpec:
					for _, name := range spec.Names {
						names = append(names, name.Name)
					}
				}
			}
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return !token.IsExported(name) })
}
