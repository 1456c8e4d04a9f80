package yamlfile

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
)

const (
	// maxDepth is several times that of the deepest CRDs.
	maxDepth = 200
	// maxAliased limits the bytes that aliases add to an input. YAML's library limits only their number.
	maxAliased = 2 << 20
	// nodeSize is what a value counts besides its text, so that empty ones are not free.
	nodeSize = 16
)

// A Budget is what remains of some [Limits]. The documents of one input share it.
type Budget struct {
	limits                 Limits
	bytes, values, aliased int
}

// NewBudget returns the budget for one input.
func NewBudget(l Limits) *Budget { return &Budget{limits: l} }

// IsSpent reports whether the input has exceeded a limit that further documents would share.
func (b *Budget) IsSpent() bool {
	return b.bytes > b.limits.Bytes || b.values > b.limits.Values || b.aliased > maxAliased
}

// countEntries returns an upper bound for the entries of YAML's mappings and lists.
func countEntries(text string) (count int) {
	for _, mark := range []string{"\n", ",", "[", "{", "- ", "-\t", "? ", "?\t", "\u0085", "\u2028", "\u2029"} {
		count += strings.Count(text, mark)
	}
	return count
}

// admit rejects a YAML document that would be expensive to convert, before that is done.
func (b *Budget) admit(s *source) error {
	if countEntries(s.Text) > b.limits.Entries {
		return errorAt(s.Line, `the document has more than %d lines and items: split it with "---", or use JSON`,
			b.limits.Entries)
	}

	// A mapping that begins in the first column cannot end before the document does.
	mayEndEarly := !unicode.IsLetter(rune(s.Text[0]))
	if !mayEndEarly && (!strings.Contains(s.Text, "&") || !strings.Contains(s.Text, "*")) {
		return nil
	}

	root, err := s.parse()
	if errors.Is(err, errTrailing) {
		last := root
		for node := range nodesOf(root) {
			last = node
		}
		return errorAt(s.lineOf(last), `the document ends after this line, but more text follows: check the indentation `+
			`and JSON's commas, or put a line with "---" between two objects`)
	}
	if err != nil {
		return s.explainSyntax(err)
	}

	sizes := expandedSizes{}
	for node := range nodesOf(root) {
		if node.Kind != yaml.AliasNode {
			continue
		}

		b.aliased += sizes.of(node)
		if b.aliased > maxAliased {
			return errorAt(s.lineOf(node), "aliases expand the input by more than the limit of %d MiB: use fewer of them",
				maxAliased>>20)
		}
	}
	return nil
}

// expandedSizes caches the sizes of the nodes that have an anchor.
type expandedSizes map[*yaml.Node]int

func (sizes expandedSizes) of(node *yaml.Node) int {
	const tooLarge = maxAliased + 1

	if node.Kind == yaml.AliasNode {
		return sizes.of(node.Alias)
	}
	if size, known := sizes[node]; known {
		return size
	}
	if node.Anchor != "" {
		sizes[node] = tooLarge // An alias within the node itself gets this.
	}

	size := nodeSize + len(node.Value)
	for _, child := range node.Content {
		size = min(size+sizes.of(child), tooLarge)
	}

	if node.Anchor != "" {
		sizes[node] = size
	}
	return size
}

// charge counts a valid JSON value.
func (b *Budget) charge(text []byte, line int) error {
	b.bytes += len(text)
	if b.bytes > b.limits.Bytes {
		return errorAt(line, "as JSON, the input is larger than the limit of %d MiB: split it", b.limits.Bytes>>20)
	}

	decoder := jsontext.NewDecoder(bytes.NewBuffer(text), jsontext.AllowDuplicateNames(true))
	for {
		parent, position := decoder.StackIndex(decoder.StackDepth())
		token, err := decoder.ReadToken()
		if err != nil {
			return nil // The text has ended.
		}

		isKey := parent == '{' && position%2 == 0
		if !isKey && token.Kind() != ']' {
			b.values++
		}

		switch {
		case decoder.StackDepth() > maxDepth:
			return errorAt(line, "the document is nested deeper than the limit of %d levels: check its brackets and indentation", maxDepth)
		case b.values > b.limits.Values:
			return errorAt(line, "the input has more than the limit of %d values: split it", b.limits.Values)
		}
	}
}
