package lb

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/internal/annotations"
	"causeway/internal/validate"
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

// Values of AnnotationAlgorithm, and of a cluster's default for it.
const (
	AlgorithmRandom = "random"
	AlgorithmMaglev = "maglev"
)

// annotationPrefixes are the prefixes of all annotations that Causeway reads.
var annotationPrefixes = []string{"service.cilium.io/", "causeway.io/"}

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
		if err := checkAnnotation(key, annotations[key]); err != nil {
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

func checkAnnotation(key, value string) error {
	switch a, known := annotations.Lookup(key); {
	case !known || a.Use == annotations.Local:
		for _, prefix := range annotationPrefixes {
			if strings.HasPrefix(key, prefix) {
				return fmt.Errorf("annotation %s is not known; the supported %s annotations are %s",
					validate.Quote(key), prefix, strings.Join(knownAnnotations(prefix), ", "))
			}
		}
		if HasMistypedPrefix(key) {
			return fmt.Errorf("annotation %s is not known; did you mean %s?",
				validate.Quote(key), meantAnnotation(key))
		}
	case a.Replacement != "":
		return fmt.Errorf("annotation %s is Cilium's deprecated name: use %s", key, a.Replacement)
	case a.Choices != nil && !slices.Contains(a.Choices, value):
		return fmt.Errorf("annotation %s has the value %s; allowed values are %s",
			key, validate.Quote(value), strings.Join(a.Choices, ", "))
	case l7Annotations[key] != nil:
		if err := l7Annotations[key](new(L7Options), value); err != nil {
			return fmt.Errorf("annotation %s has the value %s; want %w",
				key, validate.Quote(value), err)
		}
	case key == AnnotationOnlyClusters:
		if err := OnlyClusters(map[string]string{key: value}).Check(); err != nil {
			return fmt.Errorf("annotation %s: %w", key, err)
		}
	case key == AnnotationImport:
		return validate.Name("annotation "+key, value)
	case key == AnnotationExport:
		if _, err := DecodeExport(value); err != nil {
			return fmt.Errorf("annotation %s, which is managed by agents: %w", key, err)
		}
	}
	return nil
}

// knownAnnotations lists the names that may follow the prefix.
func knownAnnotations(prefix string) (known []string) {
	for _, a := range annotations.All() {
		if name, ok := strings.CutPrefix(a.Name, prefix); ok && a.Use == annotations.Published && !a.Managed {
			known = append(known, name)
		}
	}
	slices.Sort(known)
	return known
}
