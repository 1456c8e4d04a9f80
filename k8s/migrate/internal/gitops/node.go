package gitops

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"

	"go.yaml.in/yaml/v3"

	"causeway/internal/yamlfile"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/migrate/internal/settings"
)

type tree = map[string]any

// A node is a part of a document that knows its place. The zero node is a missing field.
type node struct {
	Data any
	doc  *document
	// path leads from the document's root to the node.
	path []string
	// source is the place of a node without a document, such as a program's output.
	source string
	// patch is set if Data may differ from the document.
	patch *change
	// earlier has the values in the documents before this one, in the same file or string.
	earlier tree
}

// A change has a node's data before a patch, and the file that applies that.
type change struct {
	before any
	by     string
}

// patchedTo returns the node with other data, whose unchanged fields keep their places.
func (n node) patchedTo(data any, by string) node {
	n.patch = &change{before: cmp.Or(n.patch, &change{before: n.Data}).before, by: by}
	n.Data = data
	return n
}

// isPatched reports whether a patch has changed the node.
func (n node) isPatched() bool { return n.patch != nil && !reflect.DeepEqual(n.patch.before, n.Data) }

type document struct {
	file string
	// line is that of the document's start in the file.
	line int
	text string
	// positions parses the text again, which few documents need.
	positions func() *yaml.Node
}

// parse returns the documents of a file or a string that begins at a line. It returns
// a malformed one as a node whose Data is an error.
func parse(file string, line int, text string) (all []node) {
	var earlier tree
	budget := yamlfile.NewBudget(yamlfile.Large)
	for d := range yamlfile.Split(placeholder.Mask(text)) {
		d.Line += line - 1
		doc := &document{file: file, line: d.Line, text: d.Text}
		doc.positions = sync.OnceValue(func() *yaml.Node {
			var root yaml.Node
			if yaml.Unmarshal([]byte(d.Text), &root) != nil || len(root.Content) == 0 {
				return &yaml.Node{Line: 1}
			}
			return root.Content[0]
		})

		values, err := d.Values(budget)
		if len(values) == 1 && values[0].JSON[0] == '"' && relevant().MatchString(d.Text) {
			values = nil
			err = errors.New("it is not a YAML mapping: check the spaces after colons")
		}
		if err != nil {
			all = append(all, node{Data: err, doc: doc})
		}
		if budget.IsSpent() {
			doc.text = text // What is left may matter.
			break
		}

		for _, value := range values {
			var data any
			_ = json.Unmarshal(value.JSON, &data) // A number that is too large becomes null.
			n := node{Data: placeholder.Settle(data), doc: doc, earlier: earlier}
			all = append(all, n)
			if fields := n.Fields(); fields["kind"] == nil {
				earlier = merged(earlier, fields)
			}
		}
	}
	return all
}

// Embedded returns the documents in a string.
func (n node) Embedded() []node {
	// A statement stands for the string, and is not its text.
	if literals, _ := placeholder.Split(n.Text()); len(literals) == 2 && literals[0]+literals[1] == "" {
		return []node{n}
	}

	if n.doc != nil && !n.isPatched() {
		// Only a literal block has the same lines as its string.
		if value, line := n.position(); value != nil && value.Style&yaml.LiteralStyle != 0 {
			return parse(n.doc.file, line+1, n.Text())
		}
	}

	all := parse("", 1, n.Text())
	for i := range all {
		all[i] = node{Data: all[i].Data, source: n.Source(), earlier: all[i].earlier}
		if all[i].Err() != nil {
			all[i].Data = errors.New("its text is not valid YAML")
		}
	}
	return all
}

// Err returns why a document is malformed.
func (n node) Err() error {
	err, _ := n.Data.(error)
	return err
}

// Key returns a field, whose name may have dots.
func (n node) Key(key string) node { return n.child(key, n.Fields()[key]) }

func (n node) child(step string, data any) node {
	if n.patch != nil {
		n.patch = &change{before: node{Data: n.patch.before}.step(step).Data, by: n.patch.by}
	}
	n.earlier, _ = n.earlier[step].(tree)
	n.Data = data
	n.path = slices.Concat(n.path, []string{step})
	return n
}

// Get returns the field or the list item at a dotted path.
func (n node) Get(path string) node {
	for key := range strings.SplitSeq(path, ".") {
		n = n.step(key)
	}
	return n
}

func (n node) step(key string) node {
	items, _ := n.Data.([]any)
	if i, err := strconv.Atoi(key); err == nil && i >= 0 && i < len(items) {
		return n.child(key, items[i])
	}
	return n.Key(key)
}

// Fields returns nil unless the node is a mapping.
func (n node) Fields() tree {
	fields, _ := n.Data.(tree)
	return fields
}

// Keys returns a mapping's keys in order.
func (n node) Keys() []string { return slices.Sorted(maps.Keys(n.Fields())) }

// Items returns a list's items. Anything else counts as one item, so that a
// placeholder for a whole list is not lost.
func (n node) Items() (items []node) {
	list, isList := n.Data.([]any)
	if !isList && n.Data != nil {
		return []node{n}
	}

	for i, item := range list {
		items = append(items, n.child(strconv.Itoa(i), item))
	}
	return items
}

// Text returns a scalar, or all keys and scalars below the node.
func (n node) Text() string { return settings.Text(n.Data) }

// Source returns "FILE:LINE".
func (n node) Source() string {
	if n.isPatched() && n.path != nil {
		return "a patch in " + n.patch.by
	}
	if n.doc == nil {
		return n.source
	}

	line := n.doc.line
	if n.path != nil {
		_, line = n.position()
	}
	return fmt.Sprintf("%s:%d", n.doc.file, line)
}

// position returns the node's syntax and the line of its key. For a missing node, it
// returns nil and the line of the nearest key above it.
func (n node) position() (*yaml.Node, int) {
	at := n.doc.positions()
	line := 1
	for _, step := range n.path {
		key, value := stepInto(at, step)
		if key == nil {
			return nil, n.doc.line + line - 1
		}
		at = value
		line = key.Line
	}
	return at, n.doc.line + line - 1
}

func stepInto(at *yaml.Node, step string) (key, value *yaml.Node) {
	if at.Alias != nil {
		at = at.Alias
	}

	if i, err := strconv.Atoi(step); at.Kind == yaml.SequenceNode && err == nil && i >= 0 && i < len(at.Content) {
		return at.Content[i], at.Content[i]
	}
	// The last of two equal keys counts.
	for i := len(at.Content) - 2; i >= 0 && at.Kind == yaml.MappingNode; i -= 2 {
		if placeholder.Key(at.Content[i].Value) == step {
			return at.Content[i], at.Content[i+1]
		}
	}
	return nil, nil
}

// walk calls visit for the node and all below it, except below those for which it returns false.
func (n node) walk(visit func(node) bool) {
	if !visit(n) {
		return
	}

	for _, key := range n.Keys() {
		n.Key(key).walk(visit)
	}
	if _, isList := n.Data.([]any); isList {
		for _, item := range n.Items() {
			item.walk(visit)
		}
	}
}

// rewrite returns a copy of data, with each string and key changed.
func rewrite(data any, change func(string) any) any {
	switch v := data.(type) {
	case string:
		return change(v)
	case []any:
		items := make([]any, len(v))
		for i, item := range v {
			items[i] = rewrite(item, change)
		}
		return items
	case tree:
		fields := make(tree, len(v))
		for key, value := range v {
			fields[settings.Text(change(key))] = rewrite(value, change)
		}
		return fields
	}
	return data
}

func clone(data any) any { return rewrite(data, func(text string) any { return text }) }
