package lb

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Annotations of a Service, with Cilium's meanings (https://docs.cilium.io/en/stable/network/clustermesh/services/).
const (
	AnnotationGlobal      = "service.cilium.io/global"
	AnnotationShared      = "service.cilium.io/shared"
	AnnotationAffinity    = "service.cilium.io/affinity"
	AnnotationAlgorithm   = "service.cilium.io/lb-algorithm"
	AnnotationL7          = "service.cilium.io/lb-l7"
	AnnotationL7Algorithm = "service.cilium.io/lb-l7-algorithm"
	AnnotationSyncSlices  = "service.cilium.io/global-sync-endpoint-slices"
)

// algorithmMaglev is the value of AnnotationAlgorithm for consistent hashing.
const algorithmMaglev = "maglev"

// annotationValues maps the known keys to their allowed values.
var annotationValues = map[string][]string{
	AnnotationGlobal: {"true", "false"},
	AnnotationShared: {"true", "false"},
	AnnotationAffinity: {
		string(AffinityNone), string(AffinityLocal), string(AffinityRemote), string(AffinityNearest),
	},
	AnnotationSyncSlices:  {"true", "false"},
	AnnotationAlgorithm:   {string(Random), algorithmMaglev},
	AnnotationL7:          {"enabled", "disabled"},
	AnnotationL7External:  {"true", "false"},
	AnnotationL7Algorithm: {string(RoundRobin), string(LeastRequest), string(Random)},
}

// annotationPrefixes are the prefixes of all annotations that Causeway reads.
var annotationPrefixes = []string{"service.cilium.io/", "causeway.io/"}

// oldAnnotations maps Cilium's legacy names to the current keys.
var oldAnnotations = map[string]string{
	"io.cilium/global-service":   AnnotationGlobal,
	"io.cilium/shared-service":   AnnotationShared,
	"io.cilium/service-affinity": AnnotationAffinity,
}

// Options holds the parsed annotations of a Service.
type Options struct {
	Global   bool
	Shared   bool // true by default if Global, never without it
	Affinity Affinity
	// L7 balances requests instead of connections, as configured by Route.
	L7    bool
	Route L7Options
}

// ParseAnnotations parses a Service's annotations. It rejects invalid values,
// and names under "service.cilium.io/" or "causeway.io/" that neither project
// defines, so that a typo is noticed. It ignores all other annotations. The
// error is addressed to the manifest's author. See also [NormalizeAnnotations].
func ParseAnnotations(annotations map[string]string) (Options, error) {
	for _, key := range slices.Sorted(maps.Keys(annotations)) {
		if err := checkAnnotation(annotations, key); err != nil {
			return Options{}, err
		}
	}
	options := Options{Affinity: AffinityNone}
	options.Global = annotations[AnnotationGlobal] == "true"
	if annotations[AnnotationSyncSlices] == "true" && !options.Global {
		return Options{}, fmt.Errorf(
			"annotation %s: true requires %s: true, because the endpoints come from the same service in other clusters",
			AnnotationSyncSlices, AnnotationGlobal)
	}
	options.Shared = options.Global && annotations[AnnotationShared] != "false"
	if affinity, ok := annotations[AnnotationAffinity]; ok {
		options.Affinity = Affinity(affinity)
	}
	return options.withL7(annotations)
}

// withL7 adds the L7 options. They are validated even without AnnotationL7,
// because routes use them too.
func (o Options) withL7(annotations map[string]string) (Options, error) {
	o.L7 = annotations[AnnotationL7] == "enabled"
	route, err := parseL7(annotations, o.Affinity)
	if err != nil {
		return Options{}, err
	}
	if o.L7 {
		o.Route = route
	}
	return o, nil
}

func checkAnnotation(annotations map[string]string, key string) error {
	value := annotations[key]
	if now, ok := oldAnnotations[key]; ok {
		return fmt.Errorf("annotation %s is Cilium's deprecated name: use %s", key, now)
	}
	if _, ours := l7Annotations[key]; ours {
		return checkL7Annotation(annotations, key)
	}
	allowed, known := annotationValues[key]
	switch {
	case key == AnnotationImport:
		return CheckName("annotation "+key, value)
	case key == AnnotationExport:
		if _, err := DecodeExport(value); err != nil {
			return fmt.Errorf("annotation %s, which is managed by agents: %w", key, err)
		}
		return nil
	case unimplemented[key] != "":
		return nil
	case !known:
		for _, prefix := range annotationPrefixes {
			if strings.HasPrefix(key, prefix) {
				return fmt.Errorf("annotation %s is not known; the supported %s annotations are %s",
					quote(key), prefix, strings.Join(knownAnnotations(prefix), ", "))
			}
		}
		return nil
	}
	if !slices.Contains(allowed, value) {
		return fmt.Errorf("annotation %s has the value %s; allowed values are %s",
			key, quote(value), strings.Join(allowed, ", "))
	}
	return nil
}

// knownAnnotations lists the names that may follow the prefix.
func knownAnnotations(prefix string) []string {
	var known []string
	for _, key := range append(slices.Collect(maps.Keys(annotationValues)),
		slices.Collect(maps.Keys(l7Annotations))...) {
		if name, ok := strings.CutPrefix(key, prefix); ok {
			known = append(known, name)
		}
	}
	slices.Sort(known)
	return known
}
