package rollback

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"causeway/internal/version"
)

// A Revision is an entry of "helm history".
type Revision struct {
	Number int    `json:"revision"`
	Status string `json:"status"`
	// Chart is NAME-VERSION.
	Chart string `json:"chart"`
}

// LastRevision returns the last successful revision from before the upgrade.
func LastRevision(history []Revision) (Revision, bool) {
	for _, r := range slices.Backward(history) {
		previous := version.IsPrevious(strings.TrimPrefix(r.Chart, "causeway-"))
		if previous && (r.Status == "superseded" || r.Status == "deployed") {
			return r, true
		}
	}
	return Revision{}, false
}

// The chart's pre-rollback hook rejects the values that cannot return.
var changedValues = Loss{
	Feature: "changed Helm values", Effect: "they would return to those from before the upgrade",
	Fix: "compare with helm get values --revision, and set the former values with helm upgrade",
}

// CheckValues adds the Helm values that a rollback would revert. before and now
// include each chart's defaults, and given has only what the user has set in either.
// It names no value's content, which may be secret.
func (all *Losses) CheckValues(before, now Object, given ...Object) {
	old := leaves(before)
	current := leaves(now)
	names := map[string]any{}
	for _, values := range given {
		maps.Copy(names, leaves(values))
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if name != "image" && name != "setup.check" && !reflect.DeepEqual(old[name], current[name]) {
			all.Add(changedValues, name)
		}
	}
}

// leaves maps dotted names to values, with nil for an empty one.
func leaves(values map[string]any) map[string]any {
	flat := map[string]any{}
	for name, value := range values {
		switch v := value.(type) {
		case map[string]any:
			for inner, leaf := range leaves(v) {
				flat[name+"."+inner] = leaf
			}
		case []any:
			flat[name] = nil
			if len(v) > 0 {
				flat[name] = v
			}
		default:
			flat[name] = nil
			if v != nil && !reflect.ValueOf(v).IsZero() {
				flat[name] = v
			}
		}
	}
	return flat
}
