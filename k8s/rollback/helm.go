package rollback

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
)

// A Revision is an entry of "helm history".
type Revision struct {
	Number int    `json:"revision"`
	Status string `json:"status"`
	// AppVersion is empty in the charts up to Target.
	AppVersion string `json:"app_version"`
}

// LastRevision returns the last successful revision from before the upgrade.
func LastRevision(history []Revision) (Revision, bool) {
	for _, r := range slices.Backward(history) {
		if r.AppVersion == "" && (r.Status == "superseded" || r.Status == "deployed") {
			return r, true
		}
	}
	return Revision{}, false
}

var (
	changedValues = Loss{
		Feature: "changed Helm values", Effect: "they would return to those from before the upgrade",
		Fix: "compare with helm get values --revision, and set the former values with helm upgrade",
	}
	changedStoreValues = Loss{
		Feature: "changed Helm values of etcd", Fatal: true,
		Effect: "the chart of " + Target + " cannot change etcd's members or volumes",
		Fix:    "restore them with helm upgrade if it can; otherwise reinstall " + Target + " and restore a backup",
	}
)

// CheckValues adds the Helm values that a rollback would revert. before and now
// include each chart's defaults, and given has only what the user has set in either.
// It names no value's content, which may be secret.
func (all *Losses) CheckValues(before, now Object, given ...Object) {
	old, current, names := leaves(before), leaves(now), map[string]any{}
	for _, values := range given {
		maps.Copy(names, leaves(values))
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		switch {
		case name == "image" || name == "setup.check" || reflect.DeepEqual(old[name], current[name]):
		case name == "etcd.members": // See CheckMembers.
		case (name == "podCIDRs" || name == "serviceCIDRs") && current[name] == nil: // They are detected.
		case name == "etcd.nodes" || name == "etcd.storageSize":
			if current[name] != nil { // Unset, they keep the installed layout.
				all.Add(changedStoreValues, name)
			}
		default:
			all.Add(changedValues, name)
		}
	}
}

// CheckMembers adds a loss unless etcd has as many members as the values from before
// the upgrade. Today's values do not tell: without a number, they keep what exists.
func (all *Losses) CheckMembers(before Object, members int) {
	if fmt.Sprint(leaves(before)["etcd.members"]) != strconv.Itoa(members) {
		all.Add(changedStoreValues, "etcd.members")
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
			if flat[name] = nil; len(v) > 0 {
				flat[name] = v
			}
		default:
			if flat[name] = nil; v != nil && !reflect.ValueOf(v).IsZero() {
				flat[name] = v
			}
		}
	}
	return flat
}
