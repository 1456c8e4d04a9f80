package rollback

import (
	"path"
	"slices"
	"strings"
)

// An Object is a Kubernetes object's JSON. The rules read a few fields of many kinds,
// some of which have no Go type here.
type Object map[string]any

// at returns the values at a dotted path. A list on the way stands for its items.
func (o Object) at(dotted string) []any {
	values := []any{map[string]any(o)}
	for name := range strings.SplitSeq(dotted, ".") {
		var next []any
		for _, value := range values {
			items, isList := value.([]any)
			if !isList {
				items = []any{value}
			}
			for _, item := range items {
				if fields, _ := item.(map[string]any); fields[name] != nil {
					next = append(next, fields[name])
				}
			}
		}
		values = next
	}
	return values
}

func (o Object) has(dotted string) bool { return len(o.at(dotted)) > 0 }

// is reports whether any value at a path is one of the wanted strings.
func (o Object) is(dotted string, wanted ...string) bool {
	return slices.ContainsFunc(o.at(dotted), func(value any) bool {
		text, ok := value.(string)
		return ok && slices.Contains(wanted, text)
	})
}

func (o Object) text(dotted string) (text string) {
	for _, value := range o.at(dotted) {
		text, _ = value.(string)
	}
	return text
}

func (o Object) annotations() (all map[string]any) {
	for _, value := range o.at("metadata.annotations") {
		all, _ = value.(map[string]any)
	}
	return all
}

func (o Object) annotation(key string) string {
	value, _ := o.annotations()[key].(string)
	return strings.TrimSpace(value)
}

func (o Object) annotated(key, value string) bool { return strings.EqualFold(o.annotation(key), value) }

// annotationsUnder returns the sorted keys that start with domain and one of the prefixes.
func (o Object) annotationsUnder(domain string, prefixes ...string) (keys []string) {
	for key := range o.annotations() {
		if slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(key, domain+p) }) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func (o Object) String() string {
	return o.text("kind") + " " + path.Join(o.text("metadata.namespace"), o.text("metadata.name"))
}
