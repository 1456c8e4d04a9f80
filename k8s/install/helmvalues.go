package install

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"causeway/internal/installopt"
	"causeway/internal/upgrade"
	"causeway/k8s/settings"
)

// coerce undoes the guesses of YAML and "helm --set" about a value's type: digits
// become numbers, on and off become booleans, and fractions stay strings.
func coerce(value any, t reflect.Type) any {
	if k := t.Kind(); k == reflect.Slice || k == reflect.Map || k == reflect.Pointer {
		t = t.Elem()
	}
	if text, ok := value.(string); ok && t.Kind() == reflect.Float64 {
		number, _ := strconv.ParseFloat(text, 64) // The schema has a pattern.
		return number
	} else if t.Kind() != reflect.String {
		return value
	} else if on, ok := value.(bool); ok {
		return map[bool]string{true: "on", false: "off"}[on]
	}
	return asText(value)
}

// A valueTree is a JSON object whose fields are addressed by dotted names.
type valueTree map[string]any

func parseTree(text []byte) (t valueTree, err error) {
	if text, err = yaml.YAMLToJSON(text); err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	err = decoder.Decode(&t)
	if t == nil {
		t = valueTree{}
	}
	return t, err
}

func (t valueTree) get(name string) any {
	value, _, _ := unstructured.NestedFieldNoCopy(t, strings.Split(name, ".")...)
	return value
}

// take removes a field and returns it.
func (t valueTree) take(name string) any {
	value := t.get(name)
	unstructured.RemoveNestedField(t, strings.Split(name, ".")...)
	return value
}

// set ignores nil.
func (t valueTree) set(name string, value any) {
	if value == nil {
		return
	}
	first, rest, nested := strings.Cut(name, ".")
	if !nested {
		t[name] = value
		return
	}
	inner, ok := t[first].(map[string]any)
	if !ok {
		inner = map[string]any{}
		t[first] = inner
	}
	valueTree(inner).set(rest, value)
}

// asText converts the scalars in a value to strings.
func asText(value any) any {
	switch v := value.(type) {
	case nil:
	case []any:
		for i := range v {
			v[i] = asText(v[i])
		}
	case map[string]any:
		for key := range v {
			v[key] = asText(v[key])
		}
	default:
		return fmt.Sprint(v)
	}
	return value
}

// A release is a Helm release's values, converted for the setup Job.
type release struct {
	Options
	Planning
}

// parseRelease converts values, which the chart's schema has validated. Options
// that the values leave to detection are zero.
func parseRelease(name, namespace, values string) (r release, err error) {
	t, err := parseTree(upgrade.InstallOptions([]byte(values)))
	if err != nil {
		return r, fmt.Errorf("the release's values: %w", err)
	}

	// The chart's default is "", which asks for detection.
	_, r.KeepRouting = t.get("routeByAddress").(bool)
	if !r.KeepRouting {
		t.take("routeByAddress")
	}
	for _, o := range installopt.All {
		t.set(o.Value, coerce(t.take(o.Value), valueType(o)))
	}
	if err := json.Unmarshal([]byte(jsonText(t)), &r.Values); err != nil {
		return r, fmt.Errorf("the release's values: %w", err)
	}

	r.SkipChecks = r.Setup.Check != nil && !*r.Setup.Check
	r.SkipVirtual = r.Setup.SkipVirtualNodes
	setDefault(&r.APIServer.Port, "443")
	r.Release = name
	r.Namespace = namespace
	setDefault(&r.Etcd.Token, name)
	r.dropUnusedSettings()
	return r, nil
}

// dropUnusedSettings clears the settings of disabled features. The chart ignores
// them, while Check rejects the corresponding flags.
func (o *Options) dropUnusedSettings() {
	for _, option := range installopt.All {
		option.ResetDependents(o)
	}
	if o.APIServer.Host == "" {
		o.APIServer = APIServer{}
	}
	if g := &o.GlobalDNS; !g.balanced() {
		g.Port = 0
		g.Annotations = nil
	}
	if m := &o.Masquerade; o.Mode == ModeChained {
		*m = settings.Masquerade{}
	} else if m.Enabled != nil && !*m.Enabled {
		m.Exclude = nil
	}
}

// HelmValues returns the values with which the Helm chart renders the same objects
// as the CLI, in YAML.
func (o *Options) HelmValues() ([]byte, error) {
	t, err := treeOf(o.Values)
	if err != nil {
		return nil, err
	}

	// Helm would take null as a request to delete the default.
	maps.DeleteFunc(t, func(_ string, value any) bool { return value == nil })
	// The chart has other defaults for these.
	t.set("nodeCredentials", o.NodeCredentials)
	t.set("routeByAddress", o.RouteByAddress)
	return yaml.Marshal(t)
}

func treeOf(value any) (valueTree, error) { return parseTree([]byte(jsonText(value))) }

// valueType returns the Go type of an option's field.
func valueType(o installopt.Option) reflect.Type { return o.In(new(Values)).Type() }
