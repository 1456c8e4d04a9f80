package routepolicy

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	strictjson "sigs.k8s.io/json"
)

// Parse decodes a spec as far as possible. ignored has an error for each setting
// that is malformed and protects nothing, which is then left out. fatal is set if anything
// else is malformed or unknown, since that may be an access control. The spec then still
// has the targets that can be made out, so that they can be closed.
func Parse(raw json.RawMessage) (spec Spec, ignored []error, fatal error) {
	var fields map[string]json.RawMessage
	if len(raw) > 0 && json.Unmarshal(raw, &fields) != nil {
		return spec, nil, errors.New("spec is not an object")
	}
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		// The field stays in an object, so that errors have its whole path.
		one, _ := json.Marshal(map[string]json.RawMessage{name: fields[name]}) // It is valid JSON.
		switch err := decode(one, new(Spec)); {
		case err == nil:
			_ = decode(one, &spec) // As above.
		case isSetting(name) && !Protects(name, fields[name]):
			ignored = append(ignored, err)
		default:
			fatal = cmp.Or(fatal, err)
			if strings.HasPrefix(strings.ToLower(name), "targetref") {
				spec.TargetRefs = append(spec.TargetRefs, likelyTargets(fields[name])...)
			}
		}
	}
	return spec, ignored, fatal
}

func decode(text []byte, spec *Spec) error {
	problems, err := strictjson.UnmarshalStrict(text, spec)
	if mismatch := new(json.UnmarshalTypeError); errors.As(err, &mismatch) {
		return fmt.Errorf("field %.128q cannot be a JSON %.32s", mismatch.Field, mismatch.Value)
	}
	if err == nil && len(problems) > 0 {
		err = problems[0]
	}
	if err != nil {
		return fmt.Errorf("%.256s", err)
	}
	return nil
}

func isSetting(name string) bool {
	return slices.ContainsFunc(reflect.VisibleFields(reflect.TypeFor[Settings]()), func(f reflect.StructField) bool {
		return f.Tag.Get("json") == name
	})
}

// protectingSwitch finds includeBackends or disabled, unless it is plainly off.
var protectingSwitch = regexp.MustCompile(`(?i)"(include_?backends?|disabled?)"\s*:\s*[^\sf]`)

// Protects reports whether a setting, given as JSON that may be malformed, limits clients or keeps
// something from them. Like an access control, it must then not be left out.
func Protects(name string, value json.RawMessage) bool {
	return name == "maxBodySize" || name == "minTransferRate" || protectingSwitch.Match(value)
}

// likelyTargets reads a malformed list of targets, or a single one. Unlike the
// strict decoder, encoding/json ignores case and continues after a wrong type.
func likelyTargets(text json.RawMessage) (targets []TargetRef) {
	_ = json.Unmarshal(text, &targets)
	if len(targets) == 0 {
		targets = make([]TargetRef, 1)
		_ = json.Unmarshal(text, &targets[0])
	}
	return slices.DeleteFunc(targets, func(t TargetRef) bool { return t.Kind == "" || t.Name == "" })
}
