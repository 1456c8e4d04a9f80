package yamlfile

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"go.yaml.in/yaml/v3"
)

// source finds the lines of a value's parts. It parses the text again, which few values need.
type source struct {
	Document
	maxEntries int
	tree       *yaml.Node
}

func (b *Budget) newSource(d Document) *source {
	return &source{Document: d, maxEntries: b.limits.Entries}
}

// errTrailing means that the root node is followed by more text, which the converter would ignore.
var errTrailing = errors.New("trailing text")

// parse returns the root node. It is empty if the text is malformed or too long.
func (s *source) parse() (root *yaml.Node, err error) {
	if s.tree != nil {
		return s.tree, nil
	}

	var document yaml.Node
	if countEntries(s.Text) <= s.maxEntries {
		decoder := yaml.NewDecoder(strings.NewReader(s.Text))
		err = decoder.Decode(&document)
		if err == nil && !errors.Is(decoder.Decode(new(yaml.Node)), io.EOF) {
			err = errTrailing
		}
	}

	s.tree = &yaml.Node{Line: 1}
	if len(document.Content) > 0 {
		s.tree = document.Content[0]
	}
	return s.tree, err
}

func (s *source) root() *yaml.Node {
	root, _ := s.parse() // Errors then get the document's first line.
	return root
}

func (s *source) lineOf(node *yaml.Node) int { return s.Line + node.Line - 1 }

// nodesOf yields a node and all below it, without following aliases.
func nodesOf(root *yaml.Node) iter.Seq[*yaml.Node] {
	return func(yield func(*yaml.Node) bool) {
		for pending := []*yaml.Node{root}; len(pending) > 0; {
			node := pending[len(pending)-1]
			pending = pending[:len(pending)-1]
			if !yield(node) {
				return
			}

			for i := len(node.Content) - 1; i >= 0; i-- {
				pending = append(pending, node.Content[i])
			}
		}
	}
}

// A Path leads to a part of a value. Its steps are keys (strings) and indexes (ints).
type Path []any

func (p Path) String() string {
	var text strings.Builder
	for _, step := range p {
		switch key, isKey := step.(string); {
		case !isKey:
			fmt.Fprintf(&text, "[%d]", step)
		case key == "" || len(key) > 80 || strings.ContainsAny(key, "./ \n"):
			fmt.Fprintf(&text, "[%.80q]", key)
		default:
			text.WriteString("." + key)
		}
	}
	return strings.TrimPrefix(text.String(), ".")
}

// find follows a path as far as it exists. It returns the last node, the line of its key, and
// the number of steps.
func (s *source) find(path Path) (node *yaml.Node, line, steps int) {
	node = s.root()
	line = s.Line

	for _, step := range path {
		key, value := stepInto(node, step)
		if key == nil {
			break
		}
		node = value
		line = s.lineOf(key)
		steps++
	}
	return node, line, steps
}

func stepInto(at *yaml.Node, step any) (key, value *yaml.Node) {
	if at.Alias != nil {
		at = at.Alias
	}

	if i, isIndex := step.(int); isIndex && at.Kind == yaml.SequenceNode && i < len(at.Content) {
		return at.Content[i], at.Content[i]
	}

	// The last of two equal keys counts.
	for i := len(at.Content) - 2; i >= 0 && at.Kind == yaml.MappingNode; i -= 2 {
		if at.Content[i].Value == step {
			return at.Content[i], at.Content[i+1]
		}
	}
	return nil, nil
}

// mentionedKey matches an annotation's name, or a path such as spec.ports[0].name.
var mentionedKey = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`annotation "?([\w./-]*\w)|\b[a-zA-Z]\w*(?:\.\w+|\[\d+\]|\b:)+`)
})

// LineOf returns the line that an error is about: that of the first key that it names, or else
// that of the object at base, which the error's keys are relative to.
func (v Value) LineOf(err error, base Path) int {
	var paths []Path
	if keyErr, ok := errors.AsType[*KeyError](err); ok {
		paths = append(paths, keyErr.Path)
	}
	for _, match := range mentionedKey().FindAllStringSubmatch(err.Error(), 8) {
		if match[1] != "" {
			paths = append(paths, Path{"metadata", "annotations", match[1]})
		} else {
			paths = append(paths, parsePath(match[0]))
		}
	}

	for _, path := range paths {
		if _, line, steps := v.find(append(base[:len(base):len(base)], path...)); steps > len(base) {
			return line
		}
	}

	_, line, _ := v.find(base)
	return line
}

func parsePath(text string) (path Path) {
	for step := range strings.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(".[]:", r) }) {
		if index, err := strconv.Atoi(step); err == nil {
			path = append(path, index)
		} else {
			path = append(path, step)
		}
	}
	return path
}

// Locate returns an error with the line that it is about.
func (v Value) Locate(err error) error {
	return &Error{Line: v.LineOf(err, nil), Message: err.Error()}
}
