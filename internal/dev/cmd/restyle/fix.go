package main

import (
	"bytes"
	"cmp"
	"fmt"
	"go/ast"
	"go/format"
	"go/token"
	"slices"
)

// An edit replaces a range of the source. Editing text keeps comments and line breaks,
// which printing a changed syntax tree would move.
type edit struct {
	from, to int
	text     string
}

// fix returns the source without findings.
func fix(name string, source []byte) ([]byte, error) {
	for {
		findings, err := check(name, source)
		if err != nil {
			return nil, fmt.Errorf("rewriting %s: %w", name, err)
		}
		if len(findings) == 0 {
			return format.Source(source)
		}

		// One at a time, because a header may contain other findings.
		edits := findings[0].edits
		slices.SortFunc(edits, func(a, b edit) int { return cmp.Compare(b.from, a.from) })
		for _, e := range edits {
			source = slices.Concat(source[:e.from], []byte(e.text), source[e.to:])
		}
	}
}

func (f file) offset(p token.Pos) int { return f.set.Position(p).Offset }

func (f file) text(n ast.Node) string { return string(f.source[f.offset(n.Pos()):f.offset(n.End())]) }

func (f file) insert(at token.Pos, text string) edit {
	return edit{f.offset(at), f.offset(at), text}
}

func (f file) parenthesize(e ast.Expr) []edit {
	return []edit{f.insert(e.Pos(), "("), f.insert(e.End(), ")")}
}

// hoist moves a header in front of its statement, which starts with keyword.
func (f file) hoist(statement, header ast.Stmt, keyword string) edit {
	rest := f.source[f.offset(header.End()):]
	separator := len(rest) - len(bytes.TrimLeft(rest, "; \t\n"))
	return edit{f.offset(statement.Pos()), f.offset(header.End()) + separator, f.text(header) + "\n" + keyword}
}

func (f file) hoistFromIf(n *ast.IfStmt, parents []ast.Node) []edit {
	hoisted := f.hoist(n, n.Init, "if ")
	earlier := earlierBranches(n, parents)
	if len(earlier) == 0 {
		return []edit{hoisted}
	}

	// After branches that all leave, and declare nothing, the else is not needed.
	if !slices.ContainsFunc(earlier, func(branch *ast.IfStmt) bool { return declares(branch) || !leaves(branch.Body) }) {
		hoisted.from = f.offset(earlier[0].Body.End())
		hoisted.text = "\n" + hoisted.text
		return []edit{hoisted}
	}

	hoisted.text = "{\n" + hoisted.text
	return []edit{hoisted, f.insert(n.End(), "\n}")}
}

// earlierBranches returns the statements that n is the "else if" of, nearest first.
func earlierBranches(n *ast.IfStmt, parents []ast.Node) []*ast.IfStmt {
	var earlier []*ast.IfStmt
	for _, parent := range slices.Backward(parents) {
		branch, ok := parent.(*ast.IfStmt)
		if !ok || branch.Else != n {
			break
		}
		earlier = append(earlier, branch)
		n = branch
	}
	return earlier
}

func declares(n *ast.IfStmt) bool { return n.Init != nil && !hasSideEffect(n.Init) }

// leaves reports whether a block ends with a return or a jump.
func leaves(block *ast.BlockStmt) bool {
	if len(block.List) == 0 {
		return false
	}
	switch block.List[len(block.List)-1].(type) {
	case *ast.ReturnStmt, *ast.BranchStmt:
		return true
	}
	return false
}
