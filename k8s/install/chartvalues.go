package install

import (
	"reflect"
	"strings"

	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
)

const valuesHead = `# Generated from internal/installopt by go generate. Change it there.
# See docs/use/install-options.md for details.

# Values marked "Fixed" cannot be changed after the first installation. Those marked "Detected" are
# found in the cluster at that time, unless you set them.
`

// valuesYAML returns the part of values.yaml below a section, or all of it for "".
// The values of an empty section are only examples, and show the flags' defaults.
func valuesYAML(section string, example bool) (text string) {
	for _, name := range installopt.Children(section) {
		if section == "" {
			text += "\n"
		}
		key, s := name[strings.LastIndexByte(name, '.')+1:], installopt.Sections[name]
		switch o := installopt.ByValue(name); {
		case o.Value != "":
			value := chartDefault(o)
			if example && o.Default != nil {
				value = jsonText(o.Default)
			} else if example && (o.Min > 0 || o.Schema != nil) {
				value = "..." // The schema may reject the zero value.
			}
			text += yamlComment(o.Description()) + key + ": " + value + "\n"
		case s.Empty:
			text += yamlComment(s.Doc) + key + ": {}\n" + prefixLines("  # ", valuesYAML(name, true))
		default:
			text += yamlComment(s.Doc) + key + ":\n" + prefixLines("  ", valuesYAML(name, example))
		}
	}
	return text
}

// valueType returns the Go type from which a value's default and schema derive.
func valueType(o installopt.Option) reflect.Type {
	if field := o.In(new(Options)); field.IsValid() {
		return field.Type()
	}
	return reflect.TypeOf(o.Chart)
}

func chartDefault(o installopt.Option) string {
	switch t := valueType(o); {
	case o.Chart != nil:
		return jsonText(o.Chart)
	case t.Kind() == reflect.Slice:
		return "[]"
	case t.Kind() == reflect.Map:
		return "{}"
	default:
		return jsonText(reflect.Zero(t).Interface())
	}
}

// yamlComment wraps a description, in which it replaces flags with values.
func yamlComment(description string) (text string) {
	if description == "" {
		return ""
	}
	line := "#"
	for word := range strings.FieldsSeq(helmvalues.Reword(description) + ".") {
		if len(line)+len(word) >= 92 {
			text, line = text+line+"\n", "#"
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
