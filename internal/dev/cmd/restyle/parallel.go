package main

import (
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"slices"
	"strconv"
	"strings"
)

// standsAlone reports whether a statement is in a list, where several can replace it.
func standsAlone(statement ast.Stmt, parent ast.Node) bool {
	switch parent := parent.(type) {
	case *ast.BlockStmt, *ast.CaseClause:
		return true
	case *ast.CommClause:
		return parent.Comm != statement
	}
	return false
}

// isSplittable reports whether "a, b = x, y" does the same as two statements. It has
// no type information, so it answers no when in doubt.
func (f file) isSplittable(n *ast.AssignStmt) bool {
	if len(n.Rhs) < 2 || f.hasComment(n) {
		return false
	}

	for i, target := range n.Lhs {
		for j := i + 1; j < len(n.Lhs); j++ {
			later := append(operandsOf(n.Lhs[j]), n.Rhs[j])
			if slices.ContainsFunc(later, func(e ast.Expr) bool { return f.mayRead(e, target, n) }) {
				return false
			}
		}
	}
	return true
}

func (f file) hasComment(n ast.Node) bool {
	return slices.ContainsFunc(f.syntax.Comments, func(c *ast.CommentGroup) bool {
		return n.Pos() < c.Pos() && c.Pos() < n.End()
	})
}

// operandsOf returns what is evaluated to find the place that a target names.
func operandsOf(target ast.Expr) []ast.Expr {
	switch target := target.(type) {
	case *ast.SelectorExpr:
		// The container is not read as a whole, so only its names count.
		return []ast.Expr{&ast.SelectorExpr{X: target.X, Sel: ast.NewIdent("_")}}
	case *ast.IndexExpr:
		return append(operandsOf(&ast.SelectorExpr{X: target.X}), target.Index)
	case *ast.Ident:
		return nil
	}
	return []ast.Expr{target}
}

// mayRead reports whether the value of e may depend on an assignment to target.
func (f file) mayRead(e, target ast.Expr, statement *ast.AssignStmt) (found bool) {
	name := lastName(target)
	if name == "_" {
		return false
	}
	written := types.ExprString(target)
	_, isVariable := target.(*ast.Ident)
	_, isField := target.(*ast.SelectorExpr)

	ast.PreorderStack(e, nil, func(node ast.Node, parents []ast.Node) bool {
		switch n := node.(type) {
		case *ast.CallExpr:
			// Any function may reach a variable that existed before.
			found = found || !(isNew(target, statement) || f.readsOnlyArguments(n))
		case *ast.UnaryExpr:
			found = found || n.Op == token.ARROW
		case *ast.StarExpr, *ast.IndexExpr:
			// Another name may lead to the same memory.
			_, isStar := n.(*ast.StarExpr)
			found = found || (isStar && !isNew(target, statement)) || (!isVariable && !isField)
		case *ast.Ident:
			isMember := len(parents) > 0 && isSelected(n, parents[len(parents)-1])
			found = found || (n.Name == name && !(isVariable && isMember))
		case *ast.SelectorExpr:
			_, throughPointer := target.(*ast.StarExpr)
			found = found || throughPointer
		}

		// A struct that is read as a whole includes the target.
		if whole, ok := node.(ast.Expr); ok && !isVariable && !isContainer(whole, parents) {
			found = found || strings.HasPrefix(written, types.ExprString(whole)+".")
		}
		return !found
	})
	return found
}

// lastName returns the name of the variable or field that a target changes.
func lastName(target ast.Expr) string {
	switch target := target.(type) {
	case *ast.SelectorExpr:
		return target.Sel.Name
	case *ast.IndexExpr:
		return lastName(target.X)
	case *ast.StarExpr:
		return lastName(target.X)
	}
	return nameOf(target)
}

func isSelected(name *ast.Ident, parent ast.Node) bool {
	selector, ok := parent.(*ast.SelectorExpr)
	return ok && selector.Sel == name
}

// isContainer reports whether only a field of e is read.
func isContainer(e ast.Expr, parents []ast.Node) bool {
	if len(parents) == 0 {
		return false
	}
	selector, ok := parents[len(parents)-1].(*ast.SelectorExpr)
	return ok && selector.X == e
}

// isNew reports whether the statement declares the target.
func isNew(target ast.Expr, statement *ast.AssignStmt) bool {
	name, ok := target.(*ast.Ident)
	return ok && name.Obj != nil && name.Obj.Decl == statement
}

// readsOnlyArguments recognizes builtins, conversions to basic types and the standard library.
func (f file) readsOnlyArguments(call *ast.CallExpr) bool {
	selector, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return types.Universe.Lookup(nameOf(call.Fun)) != nil
	}

	pkg, ok := selector.X.(*ast.Ident)
	if !ok || pkg.Obj != nil {
		return false
	}
	return slices.ContainsFunc(f.syntax.Imports, func(spec *ast.ImportSpec) bool {
		imported, _ := strconv.Unquote(spec.Path.Value)
		isStandard := !strings.Contains(imported, ".") && !strings.HasPrefix(imported, "causeway/")
		return isStandard && path.Base(imported) == pkg.Name
	})
}

// split gives each target of an assignment its own statement.
func (f file) split(n *ast.AssignStmt) []edit {
	var lines []string
	for i, target := range n.Lhs {
		operator := " = "
		if isNew(target, n) && nameOf(target) != "_" {
			operator = " := "
		}
		lines = append(lines, f.text(target)+operator+f.text(n.Rhs[i]))
	}
	return []edit{{f.offset(n.Pos()), f.offset(n.End()), strings.Join(lines, "\n")}}
}
