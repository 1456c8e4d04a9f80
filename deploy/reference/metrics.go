package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// metric is a metric's declaration in the source.
type metric struct {
	name, help string
	labels     []string
}

// allMetrics returns the metrics of the agent and its proxies, sorted by name.
func allMetrics(root string) ([]metric, error) {
	var all []metric
	for _, dir := range []string{"agent", "lb"} {
		err := filepath.WalkDir(filepath.Join(root, dir), func(path string, e fs.DirEntry, err error) error {
			if err != nil || !e.IsDir() {
				return err
			}
			found, err := metricsOf(path)
			all = append(all, found...)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	slices.SortFunc(all, func(a, b metric) int { return strings.Compare(a.name, b.name) })
	return all, nil
}

// metrics returns a table of all metrics.
func metrics(root string) (string, error) {
	all, err := allMetrics(root)
	if err != nil {
		return "", err
	}

	var table strings.Builder
	table.WriteString("| Metric | Labels | Description |\n|---|---|---|\n")
	for _, m := range all {
		fmt.Fprintf(&table, "| `%s` | %s | %s |\n", m.name, strings.Join(m.labels, ", "), m.help)
	}
	return table.String(), nil
}

// metricsOf finds a package's metrics. It expects a helper that adds a name prefix
// and calls prometheus.NewDesc, with the name's suffix, help and labels as arguments.
func metricsOf(dir string) (all []metric, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		return nil, err
	}
	prefixes := map[string]string{} // by function
	var parsed []*ast.File
	for _, path := range files {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		parsed = append(parsed, file)
		for _, d := range file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Body != nil {
				if prefix := prefixOf(f); prefix != "" {
					prefixes[f.Name.Name] = prefix
				}
			}
		}
	}
	for _, file := range parsed {
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				if f, ok := n.Fun.(*ast.Ident); ok && prefixes[f.Name] != "" {
					texts := stringLiterals(n.Args)
					all = append(all, metric{prefixes[f.Name] + texts[0], texts[1], texts[2:]})
				}
			case *ast.CompositeLit: // prometheus.GaugeOpts{Name: …, Help: …}
				if of, ok := n.Type.(*ast.SelectorExpr); ok && of.Sel.Name == "GaugeOpts" {
					all = append(all, metric{name: field(n, "Name"), help: field(n, "Help")})
				}
			}
			return true
		})
	}
	return all, nil
}

// prefixOf returns the name prefix that f passes to prometheus.NewDesc, or "".
func prefixOf(f *ast.FuncDecl) (prefix string) {
	ast.Inspect(f, func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		if of, ok := call.Fun.(*ast.SelectorExpr); ok && of.Sel.Name == "NewDesc" {
			if sum, ok := call.Args[0].(*ast.BinaryExpr); ok {
				prefix = stringLiterals([]ast.Expr{sum.X})[0]
			}
		}
		return true
	})
	return prefix
}

func field(n *ast.CompositeLit, name string) string {
	for _, e := range n.Elts {
		if pair, ok := e.(*ast.KeyValueExpr); ok && pair.Key.(*ast.Ident).Name == name {
			return stringLiterals([]ast.Expr{pair.Value})[0]
		}
	}
	return ""
}

// stringLiterals returns the values of string literals, and "" for other expressions.
func stringLiterals(all []ast.Expr) (values []string) {
	for _, e := range all {
		value := ""
		if literal, ok := e.(*ast.BasicLit); ok {
			value, _ = strconv.Unquote(literal.Value)
		}
		values = append(values, value)
	}
	return values
}
