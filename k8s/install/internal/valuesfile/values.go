// Package valuesfile generates the Helm chart's values.yaml and values.schema.json
// from the table of options in package installopt.
package valuesfile

import (
	"reflect"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/installopt"
	"causeway/k8s/install/internal/jsontree"
)

const head = `# Generated from internal/installopt by go generate. Change it there.
# See docs/use/install-options.md for details.

# Values marked "Fixed" cannot be changed after the first installation. Those marked "Detected" are
# found in the cluster at that time, unless you set them.
`

// Generator has the facts about the options that their table lacks.
type Generator struct {
	// TypeOf returns the Go type from which a value's default and schema derive.
	TypeOf func(installopt.Option) reflect.Type
	// TaintEffects and ResourceNames are those that a workload's settings accept.
	TaintEffects  []corev1.TaintEffect
	ResourceNames []corev1.ResourceName
}

// YAML returns values.yaml.
func (g Generator) YAML() []byte { return []byte(head + g.sectionYAML("", false)) }

// sectionYAML returns the part of values.yaml below a section, or all of it for "".
// The values of an empty section are only examples, and show the flags' defaults.
func (g Generator) sectionYAML(section string, example bool) (text string) {
	for _, name := range installopt.Children(section) {
		if section == "" {
			text += "\n"
		}
		key := name[strings.LastIndexByte(name, '.')+1:]
		s := installopt.Sections[name]
		switch o := installopt.ByValue(name); {
		case o.Value != "":
			value := g.chartDefault(o)
			if example && o.Default != nil {
				value = jsontree.Text(o.Default)
			} else if example && (o.Min > 0 || o.Schema != nil) {
				value = "..." // The schema may reject the zero value.
			}
			text += yamlComment(o.Description()) + key + ": " + value + "\n"
		case s.Empty:
			text += yamlComment(s.Doc) + key + ": {}\n" + prefixLines("  # ", g.sectionYAML(name, true))
		default:
			text += yamlComment(s.Doc) + key + ":\n" + prefixLines("  ", g.sectionYAML(name, example))
		}
	}
	return text
}

func (g Generator) chartDefault(o installopt.Option) string {
	switch t := g.TypeOf(o); {
	case o.Chart != nil:
		return jsontree.Text(o.Chart)
	case t.Kind() == reflect.Slice:
		return "[]"
	case t.Kind() == reflect.Map:
		return "{}"
	default:
		return jsontree.Text(reflect.Zero(t).Interface())
	}
}

// yamlComment wraps a description.
func yamlComment(description string) (text string) {
	if description == "" {
		return ""
	}
	line := "#"
	for word := range strings.FieldsSeq(description + ".") {
		if len(line)+len(word) >= 92 {
			text = text + line + "\n"
			line = "#"
		}
		line += " " + word
	}
	return text + line + "\n"
}

func prefixLines(prefix, lines string) (text string) {
	for line := range strings.Lines(lines) {
		text += prefix + line
	}
	return text
}
