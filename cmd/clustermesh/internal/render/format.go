package render

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
)

// Format is the value of -o.
type Format string

func (f *Format) String() string { return string(*f) }
func (f *Format) Type() string   { return "table|json|yaml" }

func (f *Format) Set(s string) error {
	switch Format(s) {
	case FormatTable, FormatJSON, FormatYAML:
		*f = Format(s)
		return nil
	}
	return fmt.Errorf("must be table, wide, json or yaml")
}

const (
	FormatTable Format = "table"
	FormatJSON  Format = "json"
	FormatYAML  Format = "yaml"
)

// Encode writes v as JSON or YAML. A stream has one JSON document per line, or
// YAML documents separated by "---".
func Encode(w io.Writer, f Format, v any, stream bool) error {
	switch {
	case f == FormatYAML:
		buffered := bufio.NewWriter(w)
		if stream {
			buffered.WriteString("---\n")
		}
		if err := writeYAML(buffered, v); err != nil {
			return err
		}
		return buffered.Flush()
	case stream:
		return json.NewEncoder(w).Encode(v)
	}
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}
