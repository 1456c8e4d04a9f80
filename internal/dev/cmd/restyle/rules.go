package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strings"
)

// A finding is one place that breaks a rule.
type finding struct {
	position token.Position
	advice   string
	// edits fix it. Those of two findings may overlap.
	edits []edit
}

// file is a parsed source file.
type file struct {
	set    *token.FileSet
	source []byte
	syntax *ast.File
}

// check returns a file's findings. Generated code has none.
func check(name string, source []byte) ([]finding, error) {
	set := token.NewFileSet()
	syntax, err := parser.ParseFile(set, name, source, parser.ParseComments)
	if err != nil || ast.IsGenerated(syntax) {
		return nil, err
	}

	f := file{set, source, syntax}

	var findings []finding
	add := func(at ast.Node, advice string, edits []edit) {
		findings = append(findings, finding{f.set.Position(at.Pos()), advice, edits})
	}
	const ownLine = "give this statement its own line, before the "

	ast.PreorderStack(syntax, nil, func(node ast.Node, parents []ast.Node) bool {
		switch n := node.(type) {
		case *ast.IfStmt:
			if hasSideEffect(n.Init) && !checksError(n) {
				add(n.Init, ownLine+"if", f.hoistFromIf(n, parents))
			}
		case *ast.SwitchStmt:
			// A break may name the switch's label, which must stay on it.
			_, labeled := parents[len(parents)-1].(*ast.LabeledStmt)
			if hasSideEffect(n.Init) && !labeled {
				add(n.Init, ownLine+"switch", []edit{f.hoist(n, n.Init, "switch ")})
			}
		case *ast.AssignStmt:
			if standsAlone(n, parents[len(parents)-1]) && f.isSplittable(n) {
				add(n, "give each assignment its own line", f.split(n))
			}
		case *ast.BinaryExpr:
			for _, operand := range []ast.Expr{n.X, n.Y} {
				if n.Op == token.LOR && isAnd(operand) {
					add(operand, "put && in parentheses where it is mixed with ||", f.parenthesize(operand))
				}
			}
		}
		return true
	})
	return findings, nil
}

// hasSideEffect is false for a declaration, whose names end with the statement.
func hasSideEffect(header ast.Stmt) bool {
	assignment, ok := header.(*ast.AssignStmt)
	return header != nil && !(ok && assignment.Tok == token.DEFINE)
}

// checksError recognizes the idiom "if x, err = f(); err != nil", which hides nothing.
func checksError(n *ast.IfStmt) bool {
	assignment, ok := n.Init.(*ast.AssignStmt)
	if !ok || len(assignment.Rhs) != 1 {
		return false
	}
	comparison, ok := n.Cond.(*ast.BinaryExpr)
	if !ok || nameOf(comparison.Y) != "nil" {
		return false
	}

	checked := nameOf(comparison.X)
	isAssigned := slices.ContainsFunc(assignment.Lhs, func(e ast.Expr) bool { return nameOf(e) == checked })
	return isAssigned && strings.HasSuffix(strings.ToLower(checked), "err")
}

func isAnd(e ast.Expr) bool {
	binary, ok := e.(*ast.BinaryExpr)
	return ok && binary.Op == token.LAND
}

// nameOf returns "" for anything but an identifier.
func nameOf(e ast.Expr) string {
	if ident, ok := e.(*ast.Ident); ok {
		return ident.Name
	}
	return ""
}
