package manifest

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"causeway/internal/kinds"
	"causeway/internal/spelling"
	"causeway/k8s/internal/foreign"
	"causeway/k8s/manifestfile"
	"causeway/lb/routing"
	"causeway/policy"
	"causeway/policy/inspection"
)

// This file decides which objects are applied, which are skipped, and which must not be skipped.

// Some of the kinds.
const (
	KindSecret    = inspection.KindSecret
	KindGrant     = inspection.KindGrant
	KindExport    = "ServiceExport"
	kindNamespace = "Namespace"
	kindEndpoints = "Endpoints"
	kindSlice     = "EndpointSlice"
)

type kind struct {
	kinds.Kind
	parts Parts
}

// supported has the kinds that can be applied, by name.
var supported = sync.OnceValue(func() map[string]kind {
	all := map[string]kind{}
	add := func(part Parts, list ...kinds.Kind) {
		for _, k := range list {
			all[k.Name] = kind{k, all[k.Name].parts | part}
		}
	}

	add(Gateways, kinds.For(kinds.File)...)
	add(Policies, kinds.For(kinds.Policy)...)
	add(Policies, kinds.Named(kindNamespace), kinds.Named(KindSecret), kinds.Named(KindGrant))
	add(Services, kinds.Named(routing.KindService), kinds.Named(kindSlice), kinds.Named(KindExport),
		kinds.Kind{Name: kindEndpoints, Versions: []string{"v1"}})
	return all
})

// KindsOf returns the names of some parts' kinds, in order.
func KindsOf(parts Parts) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(supported())), func(name string) bool {
		return supported()[name].parts&parts == 0
	})
}

// kindOf returns a kind without parts for an object that can be skipped. A misspelled kind is an
// error, because skipping it could drop a policy.
func kindOf(it manifestfile.Item) (kind, error) {
	group, _, hasGroup := strings.Cut(it.APIVersion, "/")
	if !hasGroup {
		group = ""
	}

	k, known := supported()[it.Kind]
	isVersion := func(version string) bool { return path.Join(k.Group, version) == it.APIVersion }
	switch {
	case group == "kustomize.config.k8s.io" || (strings.EqualFold(stem(it.File()), "kustomization") && group == ""):
		return k, fmt.Errorf("a kustomization changes the objects beside it: use kubectl kustomize %s | clustermesh ... -f -",
			filepath.Dir(it.File()))
	case it.Kind == "":
		return k, errors.New("it has no kind: add one, or remove the document")
	case known && slices.ContainsFunc(slices.Concat(k.Versions, k.FileVersions), isVersion):
		return k, nil
	case known && k.Restricts && k.Name != "NetworkPolicy", known && (isBuiltIn(group) || spelling.Nearest(group, []string{k.Group}) != ""):
		return k, fmt.Errorf("apiVersion: %.80q is not supported: use %s", it.APIVersion, k.APIVersion())
	}

	nearest := spelling.Nearest(strings.Replace(it.Kind, "Policies", "Policy", 1), KindsOf(All))
	other, _ := foreign.Recognize(it, "")
	isOtherKind := slices.ContainsFunc(kinds.All, func(k kinds.Kind) bool { return k.Name == it.Kind })
	switch {
	case nearest != "" && !isOtherKind && (isBuiltIn(group) || group == supported()[nearest].Group):
		return k, fmt.Errorf("kind: %.80q is not known: did you mean %s?", it.Kind, nearest)
	case other.Restricts:
		return k, fmt.Errorf("this kind of %.80s is not supported, and skipping it would drop an access control: "+
			"rewrite it as a NetworkPolicy, a CiliumNetworkPolicy or a RoutePolicy, or remove it", group)
	}
	return kind{}, nil
}

// protects reports whether the input's other objects may be unsafe without this one. Routes
// count, because their filters can authenticate.
func (o *Object) protects() bool {
	switch o.Kind {
	case KindSecret, KindGrant, "ConfigMap":
		return false
	case kindNamespace:
		return o.isLocalNamespace()
	}
	return o.Parts&(Policies|Gateways) != 0
}

func (o *Object) isLocalNamespace() bool {
	return o.Kind == kindNamespace && policy.IsLocalNamespace(o.meta.Annotations, o.meta.Labels)
}

// isBuiltIn reports whether no CRD can have a group.
func isBuiltIn(group string) bool { return !strings.Contains(group, ".") }

func stem(file string) string { return strings.TrimSuffix(filepath.Base(file), filepath.Ext(file)) }

// resemblesObject tells an object that lacks its kind from another program's settings.
func resemblesObject(it manifestfile.Item) bool {
	has := func(key string) bool { return bytes.Contains(it.JSON, []byte(`"`+key+`"`)) }
	return (has("metadata") && (has("apiVersion") || has("spec"))) || strings.EqualFold(stem(it.File()), "kustomization")
}

// skipWorkloadSettings skips the Secrets and ConfigMaps that only skipped objects refer to, so that
// an application's passwords are not stored. A certificate may be for an earlier Gateway.
func skipWorkloadSettings(objects []*Object) {
	isSettings := func(o *Object) bool { return o.Parts != 0 && (o.Kind == KindSecret || o.Kind == "ConfigMap") }
	if !slices.ContainsFunc(objects, isSettings) {
		return
	}

	ofSkipped := map[string]bool{}
	ofOthers := map[string]bool{}
	for _, o := range objects {
		switch {
		case o.Parts == 0:
			addReferences(ofSkipped, o.fields(), false)
		case o.Parts != Services && !isSettings(o):
			addReferences(ofOthers, o.fields(), strings.HasSuffix(o.Kind, "EnvoyConfig"))
		}
	}

	for _, o := range objects {
		hasCertificate := bytes.Contains(o.JSON, []byte(`"tls.crt"`)) || bytes.Contains(o.JSON, []byte(`"ca.crt"`))
		if isSettings(o) && ofSkipped[o.ID.Name] && !ofOthers[o.ID.Name] && !hasCertificate {
			o.Parts = 0
			o.Why = "only skipped objects refer to it"
		}
	}
}

// referenceKey matches the fields and annotations that can name a Secret or a ConfigMap.
var referenceKey = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`(?i)secret|certificate|configmap|bodyFrom|jwks|-headers$|-page`)
})

// addReferences adds the names in such fields. isReference is set below one of them.
func addReferences(names map[string]bool, value any, isReference bool) {
	switch v := value.(type) {
	case map[string]any:
		for key, field := range v {
			addReferences(names, field, isReference || referenceKey().MatchString(key))
		}
	case []any:
		for _, item := range v {
			addReferences(names, item, isReference)
		}
	case string:
		if isReference {
			names[path.Base(v)] = true // It may follow a namespace.
		}
	}
}
