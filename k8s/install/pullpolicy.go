package install

import (
	"regexp"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/installopt"
)

// unpublishedImage matches the default image name with any tag. A runtime would
// resolve it in a public registry, where anyone may own it. A digest pins the
// content, and a name with a registry is the user's choice.
var unpublishedImage = regexp.MustCompile("^" + installopt.DefaultImage + "(:[^@]*)?$")

// PullPolicy returns the pull policy for a container of Causeway's image, or ""
// for Kubernetes' default.
func PullPolicy(image string) corev1.PullPolicy {
	if unpublishedImage.MatchString(image) {
		return corev1.PullNever
	}
	return ""
}
