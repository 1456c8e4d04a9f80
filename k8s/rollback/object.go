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

// texts returns the strings at a path, which may end at a list.
func (o Object) texts(dotted string) (found []string) {
	for _, value := range o.at(dotted) {
		for _, item := range asList(value) {
			if v, ok := item.(string); ok {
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

func (o Object) String() string {
	return o.text("kind") + " " + path.Join(o.text("metadata.namespace"), o.text("metadata.name"))
}
