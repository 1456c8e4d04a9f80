package main

import (
	"fmt"
	"go/ast"
	"go/build/constraint"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"strings"

	"causeway/internal/dev/testenv"
)

// A test is a test or fuzz function, as its source declares it.
type test struct {
	module   string // directory of its go.mod
	dir      string // from the root of the repository
	file     string
	name     string
	tag      string       // build constraint of its file, unless Linux satisfies it
	tier     testenv.Tier // empty without a declaration
	area     testenv.Area
	noRace   bool // it calls testenv.WithoutRace
	measures bool // it calls testenv.Measures
}

// gatewaySuite's test is a program that tests in testbed/e2e run.
const gatewaySuite = "testbed/thirdparty/gatewaysuite"

// inventory finds the tests of all modules, whatever their build tags.
func inventory(root fs.FS) (tests []test, err error) {
	err = fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != "." && (d.Name()[0] == '.' || d.Name() == "testdata" || d.Name() == "node_modules" || name == gatewaySuite):
			return fs.SkipDir
		case !strings.HasSuffix(name, "_test.go"):
			return nil
		}
		found, err := testsIn(root, name)
		tests = append(tests, found...)
		return err
	})
	return tests, err
}

func testsIn(root fs.FS, name string) (tests []test, err error) {
	source, err := fs.ReadFile(root, name)
	if err != nil {
		return nil, err
	}
	file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	_, tag, _ := strings.Cut(string(source[:file.Package]), "//go:build ")
	tag, _, _ = strings.Cut(tag, "\n")
	if expr, err := constraint.Parse("//go:build " + tag); err == nil && expr.Eval(func(t string) bool { return t == "linux" || t == "unix" }) {
		tag = "" // the tiers run on Linux
	}
	module := moduleOf(root, path.Dir(name))
	for _, decl := range file.Decls {
		fn, ok := decl.(*ast.FuncDecl)
		if !ok || fn.Body == nil {
			continue
		}
		t := test{module: module, dir: path.Dir(name), file: name, name: fn.Name.Name, tag: tag}
		for _, statement := range fn.Body.List {
			if s, ok := statement.(*ast.ExprStmt); ok && isTest(fn) && calls(s.X, "withoutrace") {
				t.noRace = true
				continue
			}
			if s, ok := statement.(*ast.ExprStmt); ok && isTest(fn) && calls(s.X, "measures") {
				t.measures = true
				continue
			}
			if s, ok := statement.(*ast.ExprStmt); ok && isTest(fn) && t.tier == "" {
				t.tier, t.area = declaration(s.X)
				if t.tier != "" {
					continue
				}
			}
			// No step would select the code behind such a declaration.
			for node := range ast.Preorder(statement) {
				if _, area := declaration(node); area != "" || calls(node, "withoutrace") || calls(node, "measures") {
					return nil, fmt.Errorf("%s: %s: call testenv.Merge, Release, Measures or WithoutRace once, at the start of a top-level test", name, t.name)
				}
			}
		}
		if isTest(fn) {
			tests = append(tests, t)
		}
	}
	return tests, nil
}

func isTest(fn *ast.FuncDecl) bool {
	name := fn.Name.Name
	return fn.Recv == nil && name != "TestMain" && (strings.HasPrefix(name, "Test") || strings.HasPrefix(name, "Fuzz"))
}

// declaration decodes a call of testenv.Default, Merge or Release.
func declaration(node ast.Node) (testenv.Tier, testenv.Area) {
	call, ok := node.(*ast.CallExpr)
	if !ok {
		return "", ""
	}
	switch tier := testenv.Tier(testenvName(call.Fun)); {
	case tier == testenv.TierDefault:
		return tier, ""
	case (tier == testenv.TierMerge || tier == testenv.TierRelease) && len(call.Args) == 2:
		return tier, testenv.Area(testenvName(call.Args[1]))
	}
	return "", ""
}

// calls reports whether a node calls the function of testenv that has this name in lower case.
func calls(node ast.Node, name string) bool {
	call, ok := node.(*ast.CallExpr)
	return ok && testenvName(call.Fun) == name
}

// testenvName returns "store" for the expression testenv.Store.
func testenvName(e ast.Expr) string {
	if s, ok := e.(*ast.SelectorExpr); ok {
		if pkg, ok := s.X.(*ast.Ident); ok && pkg.Name == "testenv" {
			return strings.ToLower(s.Sel.Name)
		}
	}
	return ""
}

func moduleOf(root fs.FS, dir string) string {
	for ; dir != "."; dir = path.Dir(dir) {
		if _, err := fs.Stat(root, path.Join(dir, "go.mod")); err == nil {
			break
		}
	}
	return dir
}
