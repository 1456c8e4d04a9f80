// Package structdoc reads the fields of structs and their comments from Go source, for the
// generators of the references and of the table of installation options.
package structdoc

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"strings"
)

// A Field is a field that has a name in JSON.
type Field struct {
	GoName, Name string
	// Optional means that JSON omits its zero value.
	Optional bool
	// Prose is the comment up to its first marker, as one line.
	Prose string
	// Markers are the comment's lines that start with + or --, each with the lines that continue it.
	Markers []string
	// Fields are those of its type, or with IsList those of its items, if the source has that struct.
	Fields []Field
	IsList bool
}

// Source has type declarations, by names such as "agent.Config".
type Source map[string]*ast.TypeSpec

// Read parses the files below root that match the patterns.
func Read(root string, patterns ...string) (Source, error) {
	source := Source{}
	for _, pattern := range patterns {
		names, err := filepath.Glob(filepath.Join(root, pattern))
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			if err := source.add(name); err != nil {
				return nil, err
			}
		}
	}
	return source, nil
}

func (s Source) add(name string) error {
	file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
	if err != nil {
		return err
	}

	for node := range ast.Preorder(file) {
		if spec, ok := node.(*ast.TypeSpec); ok {
			s[file.Name.Name+"."+spec.Name.Name] = spec
		}
	}
	return nil
}

// Fields returns the fields of a struct, with those of embedded structs in their place.
func (s Source) Fields(pkg, name string) []Field { return s.named(pkg, name, nil) }

// A scope is where a type expression appears.
type scope struct {
	pkg string
	// parameter is the name of the enclosing type's one type parameter, and argument has the
	// fields that it stands for.
	parameter string
	argument  []Field
}

func (s Source) named(pkg, name string, argument []Field) []Field {
	spec := s[pkg+"."+name]
	if spec == nil {
		return nil
	}

	in := scope{pkg: pkg, argument: argument}
	if spec.TypeParams != nil {
		in.parameter = spec.TypeParams.List[0].Names[0].Name
	}
	return s.resolve(in, spec.Type, nil)
}

// resolve returns the fields of a type. argument is for a generic one.
func (s Source) resolve(in scope, kind ast.Expr, argument []Field) []Field {
	switch kind := kind.(type) {
	case *ast.Ident:
		if kind.Name == in.parameter {
			return in.argument
		}
		return s.named(in.pkg, kind.Name, argument)
	case *ast.SelectorExpr:
		return s.named(kind.X.(*ast.Ident).Name, kind.Sel.Name, argument)
	case *ast.IndexExpr:
		return s.resolve(in, kind.X, s.resolve(in, kind.Index, nil))
	case *ast.ArrayType:
		return s.resolve(in, kind.Elt, nil)
	case *ast.StructType:
		return s.structFields(in, kind)
	}
	return nil
}

func (s Source) structFields(in scope, kind *ast.StructType) (all []Field) {
	for _, f := range kind.Fields.List {
		inner := s.resolve(in, f.Type, nil)
		if len(f.Names) == 0 {
			all = append(all, inner...)
			continue
		}

		tag := ""
		if f.Tag != nil {
			tag = reflect.StructTag(strings.Trim(f.Tag.Value, "`")).Get("json")
		}
		name, _, optional := strings.Cut(tag, ",")
		if !f.Names[0].IsExported() || name == "-" {
			continue
		}

		field := Field{GoName: f.Names[0].Name, Name: name, Optional: optional, Fields: inner}
		_, field.IsList = f.Type.(*ast.ArrayType)
		field.Prose, field.Markers = splitComment(f.Doc.Text())
		all = append(all, field)
	}
	return all
}

// splitComment takes a line for a marker only after an empty line, another marker or nothing, because
// a line of prose may start with a flag too.
func splitComment(comment string) (prose string, markers []string) {
	mayStart := true
	for line := range strings.Lines(comment) {
		text := strings.TrimSpace(line)
		switch {
		case mayStart && (strings.HasPrefix(line, "+") || strings.HasPrefix(line, "--")):
			markers = append(markers, text)
		case len(markers) > 0:
			markers[len(markers)-1] += " " + text
		default:
			prose += " " + text
			mayStart = text == ""
		}
	}
	return strings.Join(strings.Fields(prose), " "), markers
}
