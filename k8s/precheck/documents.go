package precheck

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
	"sigs.k8s.io/yaml"
)

// Document is the text between two separators of a YAML file.
type Document struct {
	Text string
	// Line is the number of its first line in the file.
	Line int
}

// DecodeText undoes what editors and shells do to a file: UTF-16, byte order marks
// (also of concatenated files), Latin-1 in comments, and other line endings.
func DecodeText(data []byte) string {
	var fallback transform.Transformer = transform.Nop
	if len(data) >= 2 && data[0] == 0 {
		fallback = unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM).NewDecoder()
	} else if len(data) >= 2 && data[1] == 0 {
		fallback = unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewDecoder()
	}
	if decoded, _, err := transform.Bytes(unicode.BOMOverride(fallback), data); err == nil {
		data = decoded
	}
	text := strings.ToValidUTF8(string(data), "\ufffd")
	text = strings.NewReplacer("\ufeff", "", "\r\r\n", "\n", "\r\n", "\n", "\r", "\n").Replace(text)
	return strings.TrimRight(text, "\x00\x1a")
}

var separator = regexp.MustCompile(`^(---|\.\.\.)(\s|$)`)

// SplitDocuments splits a file without parsing it, so that one malformed document
// does not hide the others.
func SplitDocuments(file string) (all []Document) {
	var text strings.Builder
	start := 0
	number := 0
	end := func() {
		if text.Len() > 0 {
			all = append(all, Document{text.String(), start})
		}
		text.Reset()
	}
	for line := range strings.Lines(file) {
		number++
		if separator.MatchString(line) {
			end()
			line = strings.TrimLeft(line[len("---"):], " \t")
		}
		if text.Len() == 0 {
			if trimmed := strings.TrimSpace(line); trimmed == "" || trimmed[0] == '#' || line[0] == '%' {
				continue
			}
			start = number
		}
		text.WriteString(line)
	}
	end()
	return all
}

var (
	topKind = regexp.MustCompile(`(?m)^kind *:`)
	// syntaxError matches the errors of YAML's parser, which do not quote the input.
	syntaxError = regexp.MustCompile(`^yaml: line (\d+): (.*)$`)
)

// ToJSON returns the document's values. There are several in the output of jq. Its
// errors do not quote the document, which may be a Secret.
func (d Document) ToJSON(relevant bool) ([]json.RawMessage, error) {
	if values, ok := splitJSON(d.Text); ok {
		return values, nil
	}
	// Like kubectl, this lets the last of two equal keys win.
	value, err := yaml.YAMLToJSON([]byte(d.Text))
	switch {
	case err == nil && len(topKind.FindAllString(d.Text, 2)) > 1:
		return nil, errors.New(`it has two objects: put a line with "---" between them`)
	case err == nil && value[0] == '"' && relevant:
		return nil, errors.New("it is not a YAML mapping: check the spaces after colons")
	case err == nil:
		return []json.RawMessage{value}, nil
	case strings.Contains(d.Text, "{{"):
		return nil, errors.New(`it looks like a template: check the output of "helm template"`)
	}
	if m := syntaxError.FindStringSubmatch(err.Error()); m != nil {
		line, _ := strconv.Atoi(m[1])
		return nil, fmt.Errorf("it is not valid YAML near line %d: %s", d.Line+line-1, m[2])
	}
	return nil, errors.New("it is not valid YAML or JSON")
}

func splitJSON(text string) (values []json.RawMessage, ok bool) {
	decoder := json.NewDecoder(strings.NewReader(text))
	for {
		var value json.RawMessage
		if err := decoder.Decode(&value); err != nil {
			return values, errors.Is(err, io.EOF)
		}
		values = append(values, value)
	}
}

// Manifests returns one YAML document for each object, which must be plain data.
func Manifests[T any](objects ...T) string {
	var all strings.Builder
	for _, o := range objects {
		text, _ := yaml.Marshal(o)
		all.WriteString("---\n" + string(text))
	}
	return all.String()
}

// DescribeJSONError words an error of json.Unmarshal without the names of Go types.
func DescribeJSONError(err error) string {
	var mismatch *json.UnmarshalTypeError
	if !errors.As(err, &mismatch) {
		return err.Error()
	}

	want := "a number in its range"
	switch mismatch.Type.Kind() {
	case reflect.String:
		want = "a string"
	case reflect.Bool:
		want = "true or false"
	case reflect.Slice:
		want = "a list"
	case reflect.Map, reflect.Struct:
		want = "a mapping"
	}
	return cmp.Or(mismatch.Field, "it") + " must be " + want
}
