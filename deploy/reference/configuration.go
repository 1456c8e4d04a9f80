package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf8"
)

// configuration makes a table of each block of the agent's configuration, from
// the structs of agent/*config.go and the comments of their fields.
func configuration(root string) (string, error) {
	structs, err := structsOf(filepath.Join(root, "agent", "*config.go"))
	if err != nil {
		return "", err
	}
	var top, blocks strings.Builder
	for _, f := range structs["Config"].Fields.List {
		name, about, err := describe(f)
		if err != nil {
			return "", err
		}
		if name == "-" { // not in the file
			continue
		}
		block, ok := f.Type.(*ast.Ident)
		if !ok || structs[block.Name] == nil {
			fmt.Fprintf(&top, "| `%s` | %s |\n", name, about)
			continue
		}
		fmt.Fprintf(&blocks, "## %s\n\n%s\n\n| Field | Description |\n|---|---|\n", name, wrap(about))
		if err := writeFields(&blocks, structs, name, structs[block.Name]); err != nil {
			return "", err
		}
		blocks.WriteString("\n")
	}
	return blocks.String() + "## Top-level fields\n\n| Field | Description |\n|---|---|\n" + top.String(), nil
}

// structsOf returns the struct types in the files that match a pattern, by name.
func structsOf(pattern string) (map[string]*ast.StructType, error) {
	names, err := filepath.Glob(pattern)
	if err != nil {
		return nil, err
	}
	structs := map[string]*ast.StructType{}
	for _, name := range names {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			return nil, err
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if t, ok := n.(*ast.TypeSpec); ok {
				if s, ok := t.Type.(*ast.StructType); ok {
					structs[t.Name.Name] = s
				}
			}
			return true
		})
	}
	return structs, nil
}

// writeFields writes a row for each field of a block, including nested blocks.
func writeFields(to *strings.Builder, structs map[string]*ast.StructType, path string, block *ast.StructType) error {
	for _, f := range block.Fields.List {
		if !f.Names[0].IsExported() {
			continue
		}
		name, about, err := describe(f)
		if err != nil {
			return err
		}
		fmt.Fprintf(to, "| `%s.%s` | %s |\n", path, name, about)
		kind := f.Type
		if list, ok := kind.(*ast.ArrayType); ok {
			kind = list.Elt
			name += "[]"
		}
		if inner, ok := kind.(*ast.Ident); ok && structs[inner.Name] != nil {
			if err := writeFields(to, structs, path+"."+name, structs[inner.Name]); err != nil {
				return err
			}
		}
	}
	return nil
}

// describe returns a field's name in YAML, and its comment as one line.
func describe(f *ast.Field) (name, about string, err error) {
	tag, err := strconv.Unquote(f.Tag.Value)
	if err != nil {
		return "", "", err
	}
	name, options, _ := strings.Cut(reflect.StructTag(tag).Get("json"), ",")
	about = strings.Join(strings.Fields(f.Doc.Text()), " ")
	if about == "" {
		return "", "", fmt.Errorf("agent/config.go: %s has no comment: describe its purpose, unit, default and trade-offs", f.Names[0].Name)
	}
	if _, block := f.Type.(*ast.Ident); options == "" && !strings.Contains(about, "Default") && !(block && strings.HasSuffix(f.Type.(*ast.Ident).Name, "Config")) {
		about += " Required."
	}
	return name, strings.ReplaceAll(about, "|", `\|`), nil
}

// wrap wraps text at the docs' width of 100 columns.
func wrap(text string) string {
	var lines strings.Builder
	column := 0
	for word := range strings.FieldsSeq(text) {
		switch width := utf8.RuneCountInString(word); {
		case column == 0:
			column = width
		case column+1+width > 100:
			lines.WriteString("\n")
			column = width
		default:
			lines.WriteString(" ")
			column += 1 + width
		}
		lines.WriteString(word)
	}
	return lines.String()
}
