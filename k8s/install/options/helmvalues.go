package options

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"strconv"

	"sigs.k8s.io/yaml"

	"causeway/internal/installopt"
	"causeway/internal/upgrade"
	"causeway/k8s/install/internal/jsontree"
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

// A Release is a Helm release's values, converted for the setup Job.
type Release struct {
	Options
	Planning
}

// ParseRelease converts values, which the chart's schema has validated. Options
// that the values leave to detection are zero.
func ParseRelease(name, namespace, values string) (r Release, err error) {
	t, err := jsontree.Parse(upgrade.InstallOptions([]byte(values)))
	if err != nil {
		return r, fmt.Errorf("the release's values: %w", err)
	}

	// The chart's default is "", which asks for detection.
	_, r.KeepRouting = t.Get("routeByAddress").(bool)
	if !r.KeepRouting {
		t.Take("routeByAddress")
	}
	for _, o := range installopt.All {
		t.Set(o.Value, coerce(t.Take(o.Value), ValueType(o)))
	}
	if err := json.Unmarshal([]byte(jsontree.Text(t)), &r.Values); err != nil {
		return r, fmt.Errorf("the release's values: %w", err)
	}

	r.SkipChecks = r.Setup.Check != nil && !*r.Setup.Check
	r.SkipVirtual = r.Setup.SkipVirtualNodes
	SetDefault(&r.APIServer.Port, "443")
	r.Release = name
	r.Namespace = namespace
	SetDefault(&r.Etcd.Token, name)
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
	if g := &o.GlobalDNS; !g.Balanced() {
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
	t, err := jsontree.Of(o.Values)
	if err != nil {
		return nil, err
	}

	// Helm would take null as a request to delete the default.
	maps.DeleteFunc(t, func(_ string, value any) bool { return value == nil })
	// The chart has other defaults for these.
	t.Set("nodeCredentials", o.NodeCredentials)
	t.Set("routeByAddress", o.RouteByAddress)
	return yaml.Marshal(t)
}

// ValuesToKeep is HelmValues for a user's file. It omits a number of etcd members that a release
// leaves to the controller, which would otherwise stop etcd's growth, or undo it.
//
// The CLI's installations keep the number, because their pods and volumes are rendered from it.
func (o *Options) ValuesToKeep() ([]byte, error) {
	kept := *o
	if o.GrowsStore && o.Release != "" {
		kept.Etcd.Members = 0
	}
	return kept.HelmValues()
}

// ValueType returns the Go type of an option's field.
func ValueType(o installopt.Option) reflect.Type { return o.In(new(Values)).Type() }
