package yamlfile

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	strictjson "sigs.k8s.io/json"

	"causeway/internal/spelling"
)

// A KeyError is about one key of a value.
type KeyError struct {
	Path Path
	// Problem completes a sentence whose subject is the key.
	Problem string
}

func (e *KeyError) Error() string { return cmp.Or(e.Path.String(), "it") + " " + e.Problem }

// Decode decodes like an API server with strict field validation. Its error is a [KeyError].
func Decode(text []byte, into any) error {
	unknown, err := strictjson.UnmarshalStrict(text, into, strictjson.DisallowUnknownFields)
	if err == nil && len(unknown) == 0 {
		return nil
	}
	return matcher{}.explain(text, into)
}

// DecodeKnown is [Decode], but ignores unknown keys.
func DecodeKnown(text []byte, into any) error {
	if strictjson.UnmarshalCaseSensitivePreserveInts(text, into) == nil {
		return nil
	}
	return matcher{ignoreUnknown: true}.explain(text, into)
}

// matcher finds the first part of a value that does not fit a type. The decoders' own errors
// name Go types, and neither an index nor a key of a map.
type matcher struct {
	ignoreUnknown bool
	// settings is set for a file of settings, where keys may be in any case, and a number or a
	// boolean may stand for a string.
	settings *source
}

// explain returns why the text could not be decoded.
func (m matcher) explain(text []byte, into any) error {
	if err := m.check(text, into); err != nil {
		return err
	}
	return &KeyError{Problem: "has a value of the wrong type: compare it with the reference"}
}

func (m matcher) check(text []byte, into any) error {
	var value any
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if decoder.Decode(&value) != nil {
		return &KeyError{Problem: "is not valid JSON"}
	}
	return m.match(value, reflect.TypeOf(into), nil)
}

func (m matcher) match(value any, t reflect.Type, path Path) error {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	fields, isMapping := value.(map[string]any)
	items, isList := value.([]any)
	switch {
	case value == nil:
		return nil
	case decodesItself(t):
	case isMapping && (t.Kind() == reflect.Struct || t.Kind() == reflect.Map):
		return m.matchMapping(fields, t, path)
	case isList && (t.Kind() == reflect.Slice || t.Kind() == reflect.Array):
		for i, item := range items {
			if err := m.match(item, t.Elem(), append(path, i)); err != nil {
				return err
			}
		}
		return nil
	case t.Kind() == reflect.String && m.keepsSpelling(value, path):
		return nil
	}

	text, _ := json.Marshal(value) // It was decoded from JSON.
	if err := json.Unmarshal(text, reflect.New(t).Interface()); err != nil {
		return &KeyError{Path: slices.Clone(path), Problem: describeMismatch(value, t, err)}
	}
	return nil
}

func decodesItself(t reflect.Type) bool {
	switch reflect.New(t).Interface().(type) {
	case json.Unmarshaler, encoding.TextUnmarshaler:
		return true
	}
	return false
}

// keepsSpelling reports whether a setting that is a number or a boolean gives the string that was
// typed. YAML turns 007 into 7, and no into false.
func (m matcher) keepsSpelling(value any, path Path) bool {
	if m.settings == nil {
		return false
	}

	node, _, steps := m.settings.find(path)
	if node.Alias != nil {
		node = node.Alias
	}
	return isScalar(value) && (steps < len(path) || node.Value == fmt.Sprint(value))
}

func isScalar(value any) bool {
	switch value.(type) {
	case json.Number, bool, string:
		return true
	}
	return false
}

func (m matcher) matchMapping(fields map[string]any, t reflect.Type, path Path) error {
	known := fieldsOf(t)
	names := slices.Sorted(maps.Keys(known))

	for _, key := range slices.Sorted(maps.Keys(fields)) {
		field := known[key]
		if t.Kind() == reflect.Map {
			field = t.Elem()
		}
		for _, name := range names {
			if field == nil && m.settings != nil && strings.EqualFold(name, key) {
				field = known[name]
			}
		}

		if field == nil && m.ignoreUnknown {
			continue
		}
		if field == nil {
			return &KeyError{Path: append(slices.Clone(path), key), Problem: describeUnknown(key, names)}
		}
		if err := m.match(fields[key], field, append(path, key)); err != nil {
			return err
		}
	}
	return nil
}

// fieldsOf returns the types of a struct's fields by their keys.
func fieldsOf(t reflect.Type) map[string]reflect.Type {
	fields := map[string]reflect.Type{}
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return fields
	}

	for f := range t.Fields() {
		switch name, _, _ := strings.Cut(f.Tag.Get("json"), ","); {
		case f.Anonymous && name == "":
			for key, inner := range fieldsOf(f.Type) {
				fields[key] = cmp.Or(fields[key], inner)
			}
		case f.IsExported() && name != "-":
			fields[cmp.Or(name, f.Name)] = f.Type
		}
	}
	return fields
}

func describeUnknown(key string, names []string) string {
	const maxListed = 12

	if nearest := spelling.Nearest(key, names); nearest != "" {
		return fmt.Sprintf("is an unknown field: did you mean %s?", nearest)
	}
	if len(names) == 0 || len(names) > maxListed {
		return "is an unknown field: remove it, or check its indentation"
	}
	return "is an unknown field: check its indentation, or use one of " + strings.Join(names, ", ")
}

func describeMismatch(value any, t reflect.Type, err error) string {
	_, isString := value.(string)
	mismatch, isMismatch := errors.AsType[*json.UnmarshalTypeError](err)

	switch {
	case t == reflect.TypeFor[netip.Addr]():
		return "must be an IP address, such as 192.0.2.1"
	case t == reflect.TypeFor[netip.Prefix]():
		return "must be a CIDR, such as 10.244.0.0/16"
	case t == reflect.TypeFor[[]byte]():
		return "must be base64: encode it"
	case decodesItself(t) && !isMismatch:
		return fmt.Sprintf("is not valid: %.200s", strings.TrimPrefix(err.Error(), "json: "))
	case decodesItself(t) && mismatch.Type != nil:
		return "must be " + describeType(mismatch.Type)
	case t.Kind() == reflect.String && isScalar(value):
		return "must be a string: put it in quotes"
	case isString && json.Unmarshal([]byte(value.(string)), reflect.New(t).Interface()) == nil:
		return "must be " + describeType(t) + ": remove the quotes"
	case t.Kind() == reflect.Slice:
		return `must be a list: begin each item with "- ", or put them in brackets`
	case t.Kind() == reflect.Struct || t.Kind() == reflect.Map:
		return "must be a mapping: check the indentation, the dashes and the spaces after colons"
	}
	return "must be " + describeType(t)
}

func describeType(t reflect.Type) string {
	switch zero := reflect.Zero(t); {
	case t.Kind() == reflect.Bool:
		return "true or false"
	case zero.CanUint() && t.Bits() <= 16:
		return fmt.Sprintf("a whole number from 0 to %d", 1<<t.Bits()-1)
	case zero.CanInt(), zero.CanUint():
		return "a number in its range, without a fraction"
	case zero.CanFloat():
		return "a number"
	case t.Kind() == reflect.String:
		return "a string"
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
		return "a list"
	}
	return "a mapping"
}

// Describe words an error of json.Unmarshal without the names of Go types.
func Describe(err error) string {
	if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return cmp.Or(mismatch.Field, "it") + " must be " + describeType(mismatch.Type)
	}
	return err.Error()
}
