package rollback

import (
	"path"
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
			for _, item := range asList(value) {
				if fields, _ := item.(map[string]any); fields[name] != nil {
					next = append(next, fields[name])
				}
			}
		}
		values = next
	}
	return values
}

func (o Object) text(dotted string) (text string) {
	for _, value := range o.at(dotted) {
		text, _ = value.(string)
	}
	return text
}

// itemsAt returns the values of one type at a path, which may end at a list.
func itemsAt[T any](o Object, dotted string) (found []T) {
	for _, value := range o.at(dotted) {
		for _, item := range asList(value) {
			if v, ok := item.(T); ok {
				found = append(found, v)
			}
		}
	}
	return found
}

func asList(value any) []any {
	if items, isList := value.([]any); isList {
		return items
	}
	return []any{value}
}

func (o Object) texts(dotted string) []string { return itemsAt[string](o, dotted) }

func (o Object) objects(dotted string) (found []Object) {
	for _, fields := range itemsAt[map[string]any](o, dotted) {
		found = append(found, fields)
	}
	return found
}

// annotations includes those that a Gateway or ServiceExport passes on.
func (o Object) annotations() map[string]string {
	all := map[string]string{}
	for _, place := range []string{"metadata.annotations", "spec.infrastructure.annotations", "spec.exportedAnnotations"} {
		for _, found := range o.at(place) {
			values, _ := found.(map[string]any)
			for key, value := range values {
				all[key], _ = value.(string)
			}
		}
	}
	return all
}

func (o Object) String() string { return o.sibling(o.text("kind"), o.text("metadata.name")) }

// sibling names an object in o's namespace.
func (o Object) sibling(kind, name string) string {
	return kind + " " + path.Join(o.text("metadata.namespace"), name)
}
