package install

import (
	"regexp"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/cilium"
	"causeway/internal/installopt"
	"causeway/k8s/etcdkeeper"
	"causeway/lb/gateway/envoyconfig"
)

// The setup Job reads the release's values from a ConfigMap. They name Secrets,
// but contain none. A parent chart's global values might, and are left out.
const (
	valuesDir = "/etc/causeway-values"
	valuesKey = "values.json"
	// rejectedCode is the exit code of "clustermesh prepare-cluster" for ErrRejected.
	rejectedCode = 2
)

func setupReplacements() []replacement {
	return []replacement{
		replaceWhole("x-values-x", `include "causeway.values" .`),
		// Other values need another Job, which checks them. The log level needs no check.
		replaceWhole("x-valuesHash-x", `omit (include "causeway.values" . | fromJson) "logLevel" | toJson | sha256sum`),
		{regexp.MustCompile("x-release-x"), "{{ .Release.Name }}"},
	}
}

// Host paths are rendered before the Job runs. GKE is the only platform whose
// version determines them: on k3s they also depend on the CNI plugin.
const valuesHelper = `{{- define "causeway.cniBinDir" -}}
{{- .Values.cni.binDir | default (ternary "` + gkeBinDir + `" "" (contains "-gke." .Capabilities.KubeVersion.Version)) -}}
{{- end -}}
{{- define "causeway.image" -}}
{{- .Values.image | default (print "` + installopt.DefaultImage + `:" .Chart.AppVersion) -}}
{{- end -}}
{{- define "causeway.values" -}}
{{- $values := omit .Values.AsMap "global" | deepCopy -}}
{{- $_ := set $values.cni "binDir" (include "causeway.cniBinDir" .) -}}
{{- $_ := set $values "image" (include "causeway.image" .) -}}
{{- toJson $values -}}
{{- end -}}
`

func (v scope) setupValuesObject() *corev1.ConfigMap {
	return &corev1.ConfigMap{
		ObjectMeta: v.meta(setupName, setupComponent), Data: map[string]string{valuesKey: "x-values-x"},
	}
}

func (v values) setupJob() runtime.Object {
	pod := v.unprivilegedPod("setup", []string{
		"prepare-cluster", "--namespace=" + v.namespace, "--cluster-name=" + v.clusterName, "--release=x-release-x",
		"--values=" + valuesDir + "/" + valuesKey, "x-setupArgs-x",
	})
	pod.ServiceAccountName = setupName
	pod.Volumes = []corev1.Volume{configMapVolume("values", setupName)}
	c := &pod.Containers[0]
	c.VolumeMounts = []corev1.VolumeMount{{Name: "values", MountPath: valuesDir, ReadOnly: true}}
	c.Env = append(c.Env, corev1.EnvVar{Name: "VALUES_HASH", Value: "x-valuesHash-x"})
	job := v.job(setupName, setupComponent, pod)
	// After kubectl apply, a Job that expired would be drift, and nothing would repeat
	// one that timed out while it waited for nodes or the image.
	unstructured.RemoveNestedField(job.Object, "spec", "ttlSecondsAfterFinished")
	unstructured.RemoveNestedField(job.Object, "spec", "activeDeadlineSeconds")
	spec := job.Object["spec"].(map[string]any)
	spec["backoffLimit"] = int64(4)
	spec["podFailurePolicy"] = map[string]any{"rules": []any{map[string]any{
		"action": "FailJob", "onExitCodes": map[string]any{"operator": "In", "values": []any{int64(rejectedCode)}},
	}}}
	return job.Unstructured
}

// showLog makes Helm 3.18 and later print the log of a hook that fails.
func showLog(hooks []runtime.Object) []runtime.Object {
	for _, job := range hooks {
		_ = unstructured.SetNestedField(job.(*unstructured.Unstructured).Object, "hook-failed",
			"metadata", "annotations", "helm.sh/hook-output-log-policy") // hook has set annotations.
	}
	return hooks
}

func configMapVolume(volume, configMap string) corev1.Volume {
	return corev1.Volume{Name: volume,
		ConfigMap: &corev1.ConfigMapVolumeSource{Name: configMap}}
}

// inspectionRules let the setup Job read what the checks and the detection need,
// cluster-wide.
func inspectionRules() []rbacv1.PolicyRule {
	return []rbacv1.PolicyRule{
		rule("", []string{"nodes", "pods"}, "list"),
		rule("apps", []string{"daemonsets"}, "list"),
		rule("storage.k8s.io", []string{"storageclasses"}, "list"),
		rule("storage.k8s.io", []string{"csidrivers"}, "get"),
		named(rule("", []string{"namespaces"}, "get"), "kube-system"),
		named(rule("networking.k8s.io", []string{"servicecidrs"}, "get"), "kubernetes"),
		named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "get"), peeringCRD().GetName()),
		named(rule("", []string{"configmaps"}, "get"), "kubeadm-config"),
		rule("admissionregistration.k8s.io",
			[]string{"mutatingwebhookconfigurations", "validatingwebhookconfigurations"}, "list"),
		rule(envoyconfig.Group, envoyResources, "list"),
		// Which Services have an access control, and the cluster IP of "kubernetes".
		rule("", []string{"services"}, "list"),
		rule("causeway.io", []string{"routepolicies"}, "list"),
		rule("multicluster.x-k8s.io", []string{"serviceimports"}, "list"),
		rule(gatewayGroup, []string{"httproutes", "grpcroutes"}, "list"),
	}
}

// pluginRules add the objects of other CNI plugins, in chained mode.
func pluginRules() []rbacv1.PolicyRule {
	return []rbacv1.PolicyRule{
		named(rule("", []string{"configmaps"}, "get"),
			"antrea-config", "canal-config", "kube-flannel-cfg", "rke2-canal-config"),
		rule("acn.azure.com", []string{"nodenetworkconfigs"}, "list"),
		rule("cilium.io", []string{"ciliumnodeconfigs"}, "list"),
		// Whether Cilium's ClusterMesh is enabled.
		named(rule("", []string{"services"}, "get"), cilium.MeshService),
		named(rule("", []string{"secrets"}, "get"), ciliumPeersName),
	}
}

// surveyRules are the part of pluginRules that both modes need.
func surveyRules() []rbacv1.PolicyRule {
	return []rbacv1.PolicyRule{
		named(rule("", []string{"configmaps"}, "get"), ciliumConfigName, cilium.HandoverName),
		rule("crd.projectcalico.org", []string{"ippools", "felixconfigurations", "ipamblocks"}, "list"),
		rule("projectcalico.org", []string{"ippools", "felixconfigurations"}, "list"),
	}
}

// releaseRules let the setup Job read the installation, and store its options.
func releaseRules() []rbacv1.PolicyRule {
	return []rbacv1.PolicyRule{
		named(rule("", []string{"configmaps"}, "get", "create", "patch"), OptionsName),
		named(rule("apps", []string{"daemonsets"}, "get"), AgentName),
		named(rule("apps", []string{"statefulsets"}, "get"), StoreName),
		rule("", []string{"namespaces"}, "get"), // In a Role, this covers only its own.
		rule("apps", []string{"controllerrevisions"}, "list"),
		rule("batch", []string{"jobs"}, "list", "delete"),
	}
}

// repairRules are those of prepareStore, in the namespace and cluster-wide.
func repairRules() (namespaced, clusterWide []rbacv1.PolicyRule) {
	return []rbacv1.PolicyRule{
		named(rule("", []string{"configmaps"}, "get", "create", "patch"), etcdkeeper.StateName),
		rule("", []string{"persistentvolumeclaims"}, "list"),
		named(rule("", []string{"persistentvolumeclaims"}, "patch"), claimNames()...),
		// It is recreated when its claim template changes.
		named(rule("apps", []string{"statefulsets"}, "list", "watch", "create", "patch", "delete"), StoreName),
	}, []rbacv1.PolicyRule{
		rule("", []string{"persistentvolumes"}, "get", "list", "create", "patch"),
	}
}

// memberNames returns the names of all possible etcd members.
func memberNames() (names []string) {
	for i := range 5 {
		names = append(names, memberName(i))
	}
	return names
}
