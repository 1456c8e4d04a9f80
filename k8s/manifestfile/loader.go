package manifestfile

import (
	"cmp"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"

	"causeway/internal/yamlfile"
)

// loader turns the text of files into items.
type loader struct {
	Input
	relevant *regexp.Regexp
	budget   *yamlfile.Budget
	// seen counts the objects of any kind, and the empty lists.
	seen int
}

// maxMalformed stops the reading of a file that is something else altogether.
const maxMalformed = 100

func (l *loader) loadFile(name string, data []byte, named bool) {
	malformed := 0

	for d := range yamlfile.Split(yamlfile.Text(data)) {
		matters := l.relevant == nil || l.relevant.MatchString(d.Text)
		values, err := d.Values(l.budget)
		for i := 0; i < len(values) && err == nil; i++ {
			it := Item{Source: place(name, values[i].Line), Named: named, JSON: values[i].JSON, file: name, value: values[i]}
			err = l.loadValue(it, matters && (named || l.relevant != nil || strings.Contains(d.Text, "kind")))
		}

		lineErr, failed := errors.AsType[*yamlfile.Error](err)
		switch {
		case !failed:
			continue
		case named || matters || l.budget.IsSpent():
			l.Errors = append(l.Errors, place(name, lineErr.Line)+": "+lineErr.Message)
		default:
			l.Notes = append(l.Notes, place(name, lineErr.Line)+" was skipped: "+lineErr.Message)
		}

		malformed++
		if l.budget.IsSpent() || (named && malformed == maxMalformed) {
			return
		}
	}
}

// head has the fields that say what a mapping is.
type head struct {
	APIVersion string          `json:"apiVersion"`
	Kind       string          `json:"kind"`
	Items      json.RawMessage `json:"items"`
	SOPS       json.RawMessage `json:"sops"`
}

// loadValue adds an object, or the items of a list. An item without a type keeps that of its
// list, as in the API server's responses. With strict, anything but those is an error.
func (l *loader) loadValue(it Item, strict bool) error {
	if it.JSON[0] == '[' {
		return l.loadList(it, it.JSON, strict)
	}

	var h head
	err := yamlfile.DecodeKnown(it.JSON, &h)
	switch {
	case string(it.JSON) == "null", err != nil && !strict:
		return nil
	case err != nil && it.JSON[0] != '{':
		return it.locate(errors.New("it is not a Kubernetes object, because it is not a YAML mapping: check the spaces after colons"))
	case err != nil:
		return it.locate(err)
	}

	if h.Kind != "" || it.Kind == "" {
		it.APIVersion = cmp.Or(h.APIVersion, it.APIVersion)
		it.Kind = h.Kind
	}
	if it.Kind != "" || it.APIVersion != "" {
		l.seen++
	}

	itemKind, isList := strings.CutSuffix(h.Kind, "List")
	switch {
	case isList && len(h.Items) > 0 && (h.Items[0] == '[' || string(h.Items) == "null"):
		it.Kind = itemKind
		it.path = slices.Concat(it.path, yamlfile.Path{"items"})
		if itemKind == "" {
			it.APIVersion = ""
		}
		return l.loadList(it, h.Items, strict)
	case h.Kind == "List" && strict:
		return it.locate(errors.New(`items must be a list: check its spelling, and begin each item with "- "`))
	}

	it.Encrypted = h.SOPS != nil
	l.Items = append(l.Items, it)
	return nil
}

func (l *loader) loadList(list Item, text json.RawMessage, strict bool) error {
	var items []json.RawMessage
	_ = json.Unmarshal(text, &items) // It is an array or null.

	for i, item := range items {
		it := list
		it.JSON = item
		it.path = slices.Concat(list.path, yamlfile.Path{i})
		if err := l.loadValue(it, strict); err != nil {
			return err
		}
	}
	return nil
}
