package main

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"causeway/internal/installopt"
	"causeway/internal/ports"
)

var (
	pagePath = regexp.MustCompile(`docs/use/([a-z0-9-]+)\.md(#[a-z0-9-]+)?`)
	// literal matches flags and examples, which Markdown would alter.
	literal = regexp.MustCompile(`--[a-z][a-z=-]*|\[\{.*?\}\]|\{[^{}]*(\{.*?\})?\}|[A-Z]+(\[[^ ]*\])|vault://\S+|_acme\S+|\*`)
)

func markdown(text string) string {
	return pagePath.ReplaceAllString(literal.ReplaceAllString(text, "`$0`"), "[$1]($1.md$2)")
}

// code formats a table cell, which is empty for a zero value.
func code(prefix string, value any) string {
	if value == nil || value == "" {
		return ""
	}
	return fmt.Sprint("`", prefix, value, "`")
}

// installOptions returns a table for each top-level section of the Helm values.
func installOptions(string) (string, error) {
	const head = "| Helm value | Flag | Default | Description |\n|---|---|---|---|\n"
	general := "## General\n\n" + head
	sections := ""
	for _, name := range installopt.Children("") {
		if len(installopt.Children(name)) == 0 {
			general += optionRows(name)
			continue
		}
		sections += "\n## " + name + "\n\n"
		if doc := installopt.Sections[name].Doc; doc != "" {
			sections += markdown(doc) + ".\n\n"
		}
		sections += head + optionRows(name)
	}
	return general + sections, nil
}

func optionRows(name string) (rows string) {
	if o := installopt.ByValue(name); o.Value != "" {
		value := cmp.Or(o.Chart, o.Default)
		text := markdown(o.Description())
		if pairs, ok := value.(map[string]string); ok {
			value = strings.TrimSuffix(strings.TrimPrefix(fmt.Sprint(pairs), "map["), "]")
		}
		if o.Min > 0 {
			text += fmt.Sprintf(". From %.0f to %.0f", o.Min, o.Max)
		}
		return fmt.Sprintf("| `%s` | %s | %s | %s |\n", name, code("--", o.Flag), code("", value), text)
	}
	for _, child := range installopt.Children(name) {
		rows += optionRows(child)
	}
	return rows
}

func portTable(string) (string, error) {
	text := "| Port | From | Purpose | Install flag |\n|---|---|---|---|\n"
	for _, p := range ports.All {
		text += fmt.Sprintf("| %d/%s | %s | %s | %s |\n", p.Number, p.Protocols, p.From, p.Purpose, code("--", p.Flag))
	}
	return text, nil
}
