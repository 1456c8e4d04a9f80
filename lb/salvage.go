package lb

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"causeway/internal/annotations"
	"causeway/internal/spelling"
)

// This file decides what invalid annotations mean where they cannot be rejected, because the API
// server has stored them. The result depends on nothing else, so every node gets the same.

// NoClusters is the boundary of a Service that an invalid annotation has closed.
const NoClusters ClusterSelector = "annotations=invalid,annotations!=invalid"

// closing lists the annotations without which clients might reach a standby, or cross a boundary.
var closing = []string{AnnotationOnlyClusters, AnnotationFailover, AnnotationFailoverStrict, AnnotationClusters}

// A Rejection is an annotation that does not apply.
type Rejection struct {
	Err error
	// Meant is its name, after correcting a typo. It is empty if no known name is similar.
	Meant string
}

// Closes reports whether a global Service must have no backends because of it.
func (r Rejection) Closes() bool { return slices.Contains(closing, r.Meant) }

// ValidAnnotations returns the annotations that [ParseAnnotations] accepts together. Of two that
// contradict each other, it keeps the first by name. That prefers an order to an affinity, and an
// annotation to those that depend on it.
func ValidAnnotations(all map[string]string) (valid map[string]string, rejected []Rejection) {
	if _, err := ParseAnnotations(all); err == nil {
		return all, nil
	}

	valid = map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		valid[key] = all[key]
		if _, err := ParseAnnotations(valid); err != nil {
			delete(valid, key)
			rejected = append(rejected, Rejection{err, meantAnnotation(key)})
		}
	}
	return valid, rejected
}

// AmongLabels rejects the labels that would restrict a Service if they were annotations. A label
// that only repeats an annotation's name is no mistake.
func AmongLabels(labels, annotated map[string]string) (rejected []Rejection) {
	for _, key := range append(slices.Clip(closing), AnnotationShared) {
		value, isLabel := labels[key]
		_, isAnnotation := annotated[key]
		isDefault := (key == AnnotationShared && value == "true") || (key == AnnotationFailoverStrict && value == "false")

		if isLabel && !isAnnotation && !isDefault {
			rejected = append(rejected, Rejection{fmt.Errorf("%s is a label: move it to metadata.annotations", key), key})
		}
	}
	return rejected
}

// SalvageAnnotations is like [ValidAnnotations] for a Service's own annotations. It adds what keeps
// the rejected ones from widening access, and returns a message for each. misplaced is from [AmongLabels].
func SalvageAnnotations(all map[string]string, misplaced ...Rejection) (valid map[string]string, messages []string) {
	accepted, rejected := ValidAnnotations(all)
	rejected = append(rejected, misplaced...)
	if len(rejected) == 0 {
		return accepted, nil
	}

	valid = map[string]string{}
	maps.Copy(valid, accepted)
	isAbout := func(key string) bool {
		return slices.ContainsFunc(rejected, func(r Rejection) bool { return r.Meant == key })
	}

	// As a local Service, it would send its clients to the local backends, which may be the standby.
	_, hasGlobal := valid[AnnotationGlobal]
	lostGlobal := isAbout(AnnotationGlobal) && !hasGlobal && slices.ContainsFunc(closing, func(key string) bool {
		return valid[key] != "" || isAbout(key)
	})
	if lostGlobal {
		valid[AnnotationGlobal], valid[AnnotationShared] = "true", "false"
	}

	global := valid[AnnotationGlobal] == "true"
	for _, r := range rejected {
		effect := "it is ignored"
		switch {
		case r.Meant == AnnotationOnlyClusters, global && r.Closes(), lostGlobal && r.Meant == AnnotationGlobal:
			valid[AnnotationOnlyClusters] = string(NoClusters)
			effect = "the Service has no backends"
		case r.Meant == AnnotationShared:
			valid[AnnotationShared] = "false"
			effect = "the Service's backends are not shared"
		}
		messages = append(messages, fmt.Sprintf("%v; %s until this is fixed", r.Err, effect))
	}
	return valid, messages
}

// meantAnnotation returns the Service annotation that a key is, or is most likely a typo of.
func meantAnnotation(key string) string {
	byName := map[string]string{}
	for _, prefix := range annotationPrefixes {
		for _, name := range knownAnnotations(prefix) {
			byName[name] = prefix + name
		}
	}

	name := path.Base(key)
	if meant := byName[spelling.Nearest(name, slices.Sorted(maps.Keys(byName)))]; meant != "" {
		return meant
	}

	// Such as "failover-order".
	for _, meant := range append(slices.Clip(closing), AnnotationShared) {
		if strings.Contains(name, path.Base(meant)) {
			return meant
		}
	}
	return ""
}

// HasMistypedPrefix reports whether a key is one of a Service's annotations, apart from a typo in its prefix.
func HasMistypedPrefix(key string) bool {
	typed, name, _ := strings.Cut(key, "/")
	return slices.ContainsFunc(annotationPrefixes, func(prefix string) bool {
		a, known := annotations.Lookup(prefix + name)
		return known && a.Use == annotations.Published && key != a.Name &&
			spelling.Nearest(typed+"/", []string{prefix}) != ""
	})
}
