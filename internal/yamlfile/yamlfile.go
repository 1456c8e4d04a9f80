// Package yamlfile reads YAML and JSON as people save them, within limits, and words its errors
// for the author of the file. It interprets no key.
//
// A file goes through [ReadFile], [Text], [Split] and [Document.Values], which converts it to JSON
// with the library that kubectl uses. [Decode] then fills a Go value. [Unmarshal] does all of that
// for a file of settings. An error never quotes a value, which may be a secret.
package yamlfile

import (
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Limits bound the time and memory that one input can take.
type Limits struct {
	// Bytes limits the input, before and after its aliases are expanded.
	Bytes int
	// Values limits the number of its mappings, lists and scalars.
	Values int
	// Entries limits the lines and items of one YAML document. Its parser needs up to a kilobyte
	// for each, whereas JSON is read as a stream.
	Entries int
}

var (
	// Large is for what a command reads on its user's machine.
	Large = Limits{Bytes: 32 << 20, Values: 2_000_000, Entries: 200_000}
	// Small is for what an agent reads, and for settings.
	Small = Limits{Bytes: 4 << 20, Values: 200_000, Entries: 100_000}
)

// ReadFile returns the content of a file that has at most limit bytes.
func ReadFile(name string, limit int) ([]byte, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	if info, err := file.Stat(); err == nil && info.Size() > int64(limit) {
		return nil, TooLarge(name, limit)
	}
	return ReadAll(file, name, limit)
}

// ReadAll is [ReadFile] for a stream.
func ReadAll(r io.Reader, name string, limit int) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err != nil {
		return nil, fmt.Errorf("reading %s: %w", name, err)
	}
	if len(data) > limit {
		return nil, TooLarge(name, limit)
	}
	return data, nil
}

// TooLarge returns the error for an input of more than limit bytes.
func TooLarge(name string, limit int) error {
	return fmt.Errorf("%s is larger than the limit of %d MiB: check that it is the right input, or split it",
		name, limit>>20)
}

// lineEnds also removes the byte order marks of concatenated files.
var lineEnds = strings.NewReplacer("\ufeff", "", "\r\r\n", "\n", "\r\n", "\n", "\r", "\n")

// Text returns a file as UTF-8 with line feeds. A byte order mark identifies UTF-16, which Windows
// PowerShell writes. Bytes of other encodings become U+FFFD, which is harmless in a comment.
func Text(data []byte) string {
	data, _, _ = transform.Bytes(unicode.BOMOverride(unicode.UTF8.NewDecoder()), data) // It replaces invalid bytes.
	return strings.TrimRight(lineEnds.Replace(string(data)), "\x00\x1a")
}

// An Error is about a line of a file.
type Error struct {
	Line    int
	Message string
}

func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Message) }

func errorAt(line int, format string, args ...any) error {
	return &Error{Line: line, Message: fmt.Sprintf(format, args...)}
}
