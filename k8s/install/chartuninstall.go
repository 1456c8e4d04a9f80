package install

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"causeway/lb/gateway"
)

// The uninstall hook runs "clustermesh clean-nodes". It runs after the deletion,
// so that its failure, as with an image that does not exist, cannot keep a release
// installed. The chart must have no pre-delete hook: Argo CD runs both kinds even for
// a deletion that does not cascade, which a hook can tell only afterwards.
const (
	uninstallName      = "causeway-uninstall"
	uninstallComponent = "uninstall"
)

// knowsJobs is a chart's condition that holds if it is rendered for a live cluster.
const knowsJobs = `.Capabilities.APIVersions.Has "batch/v1/Job"`

// uninstallPart returns the hook. Plain "helm template" knows no kinds, and so
// omits it: kubectl apply would run it at once.
func uninstallPart(v values) chartPart {
	pod := v.unprivilegedPod("clean-nodes", []string{"clean-nodes", "--namespace=" + v.namespace, "--image=$(IMAGE)"})
	pod.ServiceAccountName = uninstallName
	pod.Containers[0].Env = append(pod.Containers[0].Env, corev1.EnvVar{Name: "IMAGE", Value: v.image})
	job := v.job(uninstallName, uninstallComponent, pod)
	binding := v.controllerClusterRoleBinding(uninstallName)
	binding.Subjects[0].Name = uninstallName
	access := slices.Concat(
		[]runtime.Object{
			v.serviceAccount(uninstallName, uninstallComponent),
			v.controllerClusterRole(uninstallName, slices.Concat([]rbacv1.PolicyRule{
				rule("", []string{"nodes"}, "list", "patch"), rule("", []string{"events"}, "create"),
				named(rule("apps", []string{"daemonsets"}, "list"), AgentName),
				rule("", []string{"services/status"}, "update"),
				named(rule(gatewayGroup, []string{"gatewayclasses"}, "get", "list", "watch", "delete"), gateway.ClassName),
			}, uninstalledPeeringRules(), sweeperRules())),
			binding,
		},
		v.grant(uninstallName, uninstallName,
			named(rule("", []string{"configmaps"}, "get"), OptionsName),
			named(rule("", []string{"resourcequotas"}, "get"), v.priorityQuota().Name),
			named(rule("apps", []string{"daemonsets"}, "get"), AgentName),
			named(rule("apps", []string{"daemonsets"}, "get", "list", "watch", "create", "patch", "delete"), undoName),
			rule("", []string{"pods"}, "list", "delete"), rule("", []string{"events"}, "list")),
	)
	objects := append(hook("post-delete", 0, access...), hook("post-delete", 1, job.Unstructured)...)
	// Helm 3.18 and later print the log, which lists what remains.
	utilruntime.Must(unstructured.SetNestedField(job.Object, "hook-succeeded,hook-failed",
		"metadata", "annotations", "helm.sh/hook-output-log-policy"))
	return chartPart{knowsJobs, objects}
}
