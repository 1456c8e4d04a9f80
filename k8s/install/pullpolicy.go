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

func setPullPolicy(pod *corev1.PodSpec) {
	for _, containers := range [][]corev1.Container{pod.InitContainers, pod.Containers} {
		for i := range containers {
			containers[i].ImagePullPolicy = PullPolicy(containers[i].Image)
		}
	}
}

// pullPolicyReplacement is [setPullPolicy] for the chart. It keeps the image's
// placeholder.
func pullPolicyReplacement() replacement {
	return replacement{
		regexp.MustCompile(`(?m)^( *)image: x-image-x\n`),
		`${0}${1}{{- if include "causeway.image" . | regexMatch "` + unpublishedImage.String() + `" }}` +
			"\n${1}imagePullPolicy: Never\n${1}{{- end }}\n",
	}
}
