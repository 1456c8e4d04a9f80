package flows

import "regexp"

// Kubernetes generates suffixes from an alphabet without vowels, and spells a
// pod template's hash with ten of its characters.
const (
	randomSuffix = `[bcdfghjklmnpqrstvwxz2456789]{5}`
	templateHash = `[bcdf4-9]{6,10}`
)

var (
	// A CronJob's Jobs are named after the scheduled minute since 1970.
	cronJobPod    = regexp.MustCompile(`^(.+)-[23]\d{7}-` + randomSuffix + `$`)
	deploymentPod = regexp.MustCompile(`^(.+)-` + templateHash + `-` + randomSuffix + `$`)
	numberedPod   = regexp.MustCompile(`^(.+)-(?:` + randomSuffix + `|\d{1,4})$`)
)

// workloadLabels name an application, in order of preference.
var workloadLabels = []string{"app.kubernetes.io/name", "app", "k8s-app", "name"}

// guessWorkload names the workload of a pod without a published owner: a bare
// pod, or one outside Kubernetes. It uses
// only data that every node has, so both ends of a connection agree.
func guessWorkload(pod string, labels map[string]string) (name, kind string) {
	if m := cronJobPod.FindStringSubmatch(pod); m != nil {
		return m[1], "CronJob"
	}
	if m := deploymentPod.FindStringSubmatch(pod); m != nil {
		return m[1], "Deployment"
	}
	for _, key := range workloadLabels {
		if value := labels[key]; value != "" {
			return value, ""
		}
	}
	if m := numberedPod.FindStringSubmatch(pod); m != nil {
		return m[1], ""
	}
	return pod, ""
}
