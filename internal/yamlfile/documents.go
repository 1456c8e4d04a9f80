package yamlfile

import (
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"io"
	"iter"
	"strings"

	"sigs.k8s.io/yaml"
)

// Document is the text between two separators of a YAML file.
type Document struct {
	Text string
	// Line is the number of its first line in the file.
	Line int
}

// Split splits a file without parsing it, so that one malformed document does not hide the
// others. It omits those with only comments.
func Split(file string) iter.Seq[Document] {
	return func(yield func(Document) bool) {
		var d Document
		start := 0
		end := 0
		number := 0

		for line := range strings.Lines(file) {
			number++
			if isSeparator(line) {
				if d.Line != 0 && !yield(Document{file[start:end], d.Line}) {
					return
				}
				d = Document{}

				rest := strings.TrimLeft(line[len("---"):], " \t")
				end += len(line) - len(rest)
				line = rest
			}

			if d.Line == 0 && hasContent(line) {
				d.Line = number
				start = end
			}
			end += len(line)
		}

		if d.Line != 0 {
			yield(Document{file[start:end], d.Line})
		}
	}
}

func isSeparator(line string) bool {
	if !strings.HasPrefix(line, "---") && !strings.HasPrefix(line, "...") {
		return false
	}
	return len(line) == 3 || strings.ContainsRune(" \t\n", rune(line[3]))
}

// hasContent is false for a blank line, a comment and a directive.
func hasContent(line string) bool {
	trimmed := strings.TrimSpace(line)
	return trimmed != "" && trimmed[0] != '#' && line[0] != '%'
}

// A Value is a document as JSON.
type Value struct {
	JSON json.RawMessage
	// Doubt is set if the author may have meant something else, as with a repeated key, of which
	// the last one counts.
	Doubt error

	*source
}

// Values returns the document's values. There are several in the output of jq. Its error is an [Error].
func (d Document) Values(b *Budget) ([]Value, error) {
	values, isJSON, err := d.jsonValues(b)
	if isJSON {
		return values, err
	}

	v, err := d.yamlValue(b)
	if err != nil {
		return nil, err
	}
	return []Value{v}, nil
}

func (d Document) jsonValues(b *Budget) (values []Value, isJSON bool, err error) {
	if start := strings.TrimSpace(d.Text); !strings.HasPrefix(start, "{") && !strings.HasPrefix(start, "[") {
		return nil, false, nil
	}

	// YAML can begin like JSON, and must not be charged twice.
	left := *b
	decoder := jsontext.NewDecoder(strings.NewReader(d.Text), jsontext.AllowDuplicateNames(true))
	line := d.Line
	counted := 0

	for {
		text, err := decoder.ReadValue()
		if errors.Is(err, io.EOF) {
			*b = left
			return values, true, nil
		}
		if err != nil {
			return nil, false, nil
		}

		end := int(decoder.InputOffset())
		start := end - len(text)
		line += strings.Count(d.Text[counted:start], "\n")
		counted = start

		if err := left.charge(text, line); err != nil {
			return nil, true, err
		}

		v := Value{JSON: text.Clone(), source: b.newSource(Document{d.Text[start:end], line})}
		v.Doubt = v.findDoubt(!text.IsValid())
		values = append(values, v)
	}
}

func (d Document) yamlValue(b *Budget) (Value, error) {
	v := Value{source: b.newSource(d)}
	if err := b.admit(v.source); err != nil {
		return v, err
	}

	text, strictErr := yaml.YAMLToJSONStrict([]byte(d.Text))
	var err error
	if strictErr != nil {
		text, err = yaml.YAMLToJSON([]byte(d.Text))
	}
	if err != nil {
		return v, d.explainSyntax(err)
	}

	if err := b.charge(text, d.Line); err != nil {
		return v, err
	}
	if err := v.findMisreading(strictErr != nil); err != nil {
		return v, err
	}

	v.JSON = text
	v.Doubt = v.findDoubt(strictErr != nil)
	v.tree = nil // It is parsed again for an error.
	return v, nil
}
