package yamlfile

import (
	"bytes"

	"sigs.k8s.io/yaml"
)

// ParseSettings returns the values of a file of settings, which has the limits [Small].
func ParseSettings(data []byte) (all []Value, _ error) {
	if len(data) > Small.Bytes {
		return nil, TooLarge("it", Small.Bytes)
	}

	budget := NewBudget(Small)
	for d := range Split(Text(data)) {
		values, err := d.Values(budget)
		if err != nil {
			return nil, err
		}

		for _, v := range values {
			if v.Doubt != nil {
				return nil, v.Doubt
			}
			if !bytes.Equal(v.JSON, []byte("null")) {
				all = append(all, v)
			}
		}
	}
	return all, nil
}

// ParseOne is [ParseSettings] for a file with one document. An empty one gives null.
func ParseOne(data []byte) (Value, error) {
	all, err := ParseSettings(data)

	switch {
	case err != nil:
		return Value{}, err
	case len(all) == 0:
		return Value{JSON: []byte("null"), source: &source{Line: 1}}, nil
	case len(all) > 1:
		return Value{}, errorAt(all[1].Line, "a second document begins here: merge it into the first")
	}
	return all[0], nil
}

// Unmarshal decodes settings, and rejects unknown keys. Its error is an [Error].
func (v Value) Unmarshal(into any) error {
	m := matcher{settings: v.source}
	if err := m.check(v.JSON, into); err != nil {
		return v.Locate(err)
	}

	// Unlike encoding/json, this converts a number or a boolean for a string field.
	if yaml.UnmarshalStrict(v.JSON, into) != nil {
		return v.Locate(m.explain(v.JSON, into))
	}
	return nil
}

// Unmarshal decodes a file of settings with one document.
func Unmarshal(data []byte, into any) error {
	v, err := ParseOne(data)
	if err != nil {
		return err
	}
	return v.Unmarshal(into)
}
