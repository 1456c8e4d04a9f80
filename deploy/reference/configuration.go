package main

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"causeway/deploy/internal/structdoc"
)

// configuration makes a table of each block of the agent's configuration, from
// the structs of agent/*config.go and the comments of their fields.
func configuration(root string) (string, error) {
	source, err := structdoc.Read(root, "agent/*config.go", "k8s/settings/*.go")
	if err != nil {
		return "", err
	}

	var top, blocks strings.Builder
	for _, f := range source.Fields("agent", "Config") {
		about, err := describe(f)
		if err != nil {
			return "", err
		}
		if len(f.Fields) == 0 {
			fmt.Fprintf(&top, "| `%s` | %s |\n", f.Name, about)
			continue
		}

		fmt.Fprintf(&blocks, "## %s\n\n%s\n\n| Field | Description |\n|---|---|\n", f.Name, wrap(about))
		if err := writeFields(&blocks, f.Name, f.Fields); err != nil {
			return "", err
		}
		blocks.WriteString("\n")
	}
	return blocks.String() + "## Top-level fields\n\n| Field | Description |\n|---|---|\n" + top.String(), nil
}

// writeFields writes a row for each field of a block, including nested blocks.
func writeFields(to *strings.Builder, path string, fields []structdoc.Field) error {
	for _, f := range fields {
		about, err := describe(f)
		if err != nil {
			return err
		}
		name := path + "." + f.Name
		fmt.Fprintf(to, "| `%s` | %s |\n", name, about)

		if f.IsList {
			name += "[]"
		}
		if err := writeFields(to, name, f.Fields); err != nil {
			return err
		}
	}
	return nil
}

// describe returns a field's comment as a table cell.
func describe(f structdoc.Field) (string, error) {
	about := f.Prose
	if about == "" {
		return "", fmt.Errorf("agent/config.go: %s has no comment: describe its purpose, unit, default and trade-offs", f.GoName)
	}

	isBlock := len(f.Fields) > 0 && !f.IsList
	if !f.Optional && !isBlock && !strings.Contains(about, "Default") {
		about += " Required."
	}
	return strings.ReplaceAll(about, "|", `\|`), nil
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
