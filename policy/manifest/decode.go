package manifest

import (
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"

	strictjson "sigs.k8s.io/json"
)

// unsupported explains why a field that is valid in Cilium is rejected.
var unsupported = map[string]string{
	"kafka":      "Kafka rules are not supported; allow the port",
	"l7proto":    "only HTTP, DNS and serverNames rules are supported",
	"l7":         "only HTTP, DNS and serverNames rules are supported",
	"listener":   "Envoy listeners are not supported",
	"fromGroups": "cloud provider groups are not supported; use a CiliumCIDRGroup",
	"toGroups":   "cloud provider groups are not supported; use a CiliumCIDRGroup",
}

// decode reads as much of text as it can, and rejects unknown fields and values
// of the wrong type.
func (r *reader) decode(at string, text json.RawMessage, into any) severity {
	if len(text) == 0 {
		r.reject(at, "it is missing")
		return invalid
	}
	unknown, err := strictjson.UnmarshalStrict(text, into, strictjson.DisallowUnknownFields)
	if err == nil && len(unknown) == 0 {
		return intact
	}
	if corrected := r.correctTypos(at, text, reflect.TypeOf(into).Elem()); corrected != nil {
		return max(invalid, r.decode(at, corrected, into))
	}
	if err != nil {
		r.wrongType(at, err)
	}
	for _, err := range unknown {
		path := err.(strictjson.FieldError).FieldPath()
		why := unsupported[path[strings.LastIndexByte(path, '.')+1:]]
		r.reject(child(at, path), "%s", cmp.Or(why, "there is no such field"))
	}
	return unreadable
}

// decodeSpec decodes the spec of a body that has no other field.
func (r *reader) decodeSpec(body json.RawMessage, into any) severity {
	var o struct {
		Spec json.RawMessage `json:"spec"`
	}
	d := r.decode("", body, &o)
	if given(o.Spec) {
		d = max(d, r.decode("spec", o.Spec, into))
	}
	return d
}

func child(at, field string) string { return strings.Trim(at+"."+field, ".") }

// wrongType reports a decoding error in the terms of YAML rather than Go.
func (r *reader) wrongType(at string, err error) {
	var mismatch *json.UnmarshalTypeError
	if !errors.As(err, &mismatch) {
		r.reject(at, "%v", err)
		return
	}
	embedded := []string{"ciliumRule", "ciliumFrom", "ciliumTo", "clusterRule", "clusterPods", "portField"}
	for field := range strings.SplitSeq(mismatch.Field, ".") {
		if !slices.Contains(embedded, field) {
			at = child(at, field)
		}
	}
	want := map[reflect.Kind]string{
		reflect.Int:    "an integer without quotes",
		reflect.Bool:   "true or false without quotes",
		reflect.String: "a string",
		reflect.Slice:  "a list",
	}[mismatch.Type.Kind()]
	got := map[string]string{"array": "list", "object": "map", "bool": "boolean"}[mismatch.Value]
	remedy := ""
	if want == "a string" && (mismatch.Value == "bool" || mismatch.Value == "number") {
		remedy = ": put it in quotes"
	}
	r.reject(at, "want %s, not a %.80s%s", cmp.Or(want, "a map"), cmp.Or(got, mismatch.Value), remedy)
}

// correctTypos rejects the keys that are one typo away from exactly one field of t,
// and returns the object with those corrected, or nil if there are none. This
// lets "matchLabel" close the intended pods instead of the whole namespace.
func (r *reader) correctTypos(at string, text json.RawMessage, t reflect.Type) (corrected json.RawMessage) {
	var object map[string]json.RawMessage
	if t.Kind() != reflect.Struct || json.Unmarshal(text, &object) != nil {
		return nil
	}
	fields := reflect.VisibleFields(t)
	for _, key := range slices.Sorted(maps.Keys(object)) {
		var similar []string
		for _, f := range fields {
			if name := f.Tag.Get("json"); len(name) > 1 && withinOneEdit(strings.ToLower(key), strings.ToLower(name)) {
				similar = append(similar, name)
			}
		}
		if len(similar) != 1 || object[similar[0]] != nil {
			continue
		}
		r.reject(child(at, key), "there is no such field (did you mean %s?)", similar[0])
		object[similar[0]] = object[key]
		delete(object, key)
		corrected, _ = json.Marshal(object) // Its values were valid JSON.
	}
	return corrected
}

// withinOneEdit reports whether a and b differ by at most one insertion,
// deletion, substitution or swap of adjacent characters.
func withinOneEdit(a, b string) bool {
	for a != "" && b != "" && a[0] == b[0] {
		a = a[1:]
		b = b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a = a[:len(a)-1]
		b = b[:len(b)-1]
	}
	return (len(a) <= 1 && len(b) <= 1) || (len(a) == 2 && len(b) == 2 && a[0] == b[1] && a[1] == b[0])
}
