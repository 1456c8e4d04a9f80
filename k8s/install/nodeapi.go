package install

import (
	"regexp"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/identity/nodeapi"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/nodeauth"
)

const (
	// nodeAPIName names the node API's ConfigMap, roles and bindings.
	nodeAPIName = nodeapi.DirectoryName
	tokenVolume = "node-api-token"
	tokenDir    = "/var/run/secrets/causeway.io"
	nodeAPIEnv  = "NODE_API_IP"
	nodeAPIFlag = "--node-api-address=$(" + nodeAPIEnv + ")"
)

// hasNodeAPI reports whether a feature needs agents to call the controller.
func (o *Options) hasNodeAPI() bool {
	return o.NodeCredentials || o.WorkloadIdentity.Enabled || o.TLSInspection
}

// nodeAPIEnabled is hasNodeAPI as a chart condition.
const nodeAPIEnabled = "(or " + nodeCredentialsEnabled + " " + workloadIdentityEnabled + " " +
	tlsInspectionEnabled + ")"

// NodeAPIObjects returns the ConfigMap and RBAC objects of the node API.
func NodeAPIObjects(namespace string) []runtime.Object {
	return kube.WithKinds(scope{namespace}.nodeAPIObjects())
}

// nodeAPIObjects let only the controller write the ConfigMap by which agents
// verify it, and its copy of the revocations. The controller owns their data.
func (v scope) nodeAPIObjects() []runtime.Object {
	directory := func(verbs ...string) rbacv1.PolicyRule {
		return named(rule("", []string{"configmaps"}, verbs...), nodeAPIName)
	}
	all := []runtime.Object{
		&corev1.ConfigMap{ObjectMeta: v.meta(nodeAPIName, controllerComponent)},
		&corev1.ConfigMap{ObjectMeta: v.meta(nodeauth.RevokedNodesName, controllerComponent)},
		v.controllerClusterRole(nodeAPIName, append(mirrorRules("get"),
			upgradeBindingRule("get", "delete"),
			rule("authentication.k8s.io", []string{"tokenreviews"}, "create"),
			// The node of an agent, and of the pods that it asks about.
			rule("", []string{"pods"}, "get"),
		)),
		v.controllerClusterRoleBinding(nodeAPIName),
	}
	all = append(all,
		v.grant(nodeAPIName, ControllerName, named(directory("get", "patch"), nodeAPIName, nodeauth.RevokedNodesName))...)
	return append(all, v.grant(nodeAPIName+"-client", AgentName, directory("get"))...)
}

// grant returns a Role and its binding to a ServiceAccount.
func (v scope) grant(name, serviceAccount string, rules ...rbacv1.PolicyRule) []runtime.Object {
	return []runtime.Object{
		&rbacv1.Role{ObjectMeta: v.meta(name, controllerComponent), Rules: rules},
		&rbacv1.RoleBinding{
			ObjectMeta: v.meta(name, controllerComponent),
			RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: name},
			Subjects: []rbacv1.Subject{
				{Kind: rbacv1.ServiceAccountKind, Name: serviceAccount, Namespace: v.namespace},
			},
		},
	}
}

// withNodeToken adds the agent's token for the node API, if that is in use.
func (v values) withNodeToken(
	volumes []corev1.Volume, mounts []corev1.VolumeMount,
) ([]corev1.Volume, []corev1.VolumeMount) {
	if !v.nodeAPI {
		return volumes, mounts
	}
	token := corev1.ServiceAccountTokenProjection{
		Audience: nodeapi.Audience, ExpirationSeconds: new(int64(3600)), Path: "token",
	}
	source := corev1.VolumeSource{
		Projected: &corev1.ProjectedVolumeSource{Sources: []corev1.VolumeProjection{{ServiceAccountToken: &token}}},
	}
	return append(volumes, corev1.Volume{Name: tokenVolume, VolumeSource: source}),
		append(mounts, corev1.VolumeMount{Name: tokenVolume, MountPath: tokenDir, ReadOnly: true})
}

// nodeAPIText is the agents' "nodeAPI" section. It starts a line.
func nodeAPIText(quotedNamespace string) string {
	return "\nnodeAPI:\n  namespace: " + quotedNamespace + "\n  tokenFile: " + tokenDir + "/token"
}

// featureText holds the agents' sections for features that use the controller.
func (o *Options) featureText() (text string) {
	if o.hasNodeAPI() {
		text += nodeAPIText(strconv.Quote(o.Namespace))
	}
	return text
}

func nodeAPIReplacements() []replacement {
	optional := func(lines string) replacement {
		return replacement{
			regexp.MustCompile(`(?m)^( *)` + lines), "$1{{- if " + nodeAPIEnabled + " }}\n$0$1{{- end }}\n",
		}
	}
	return []replacement{
		optional(`- name: ` + tokenVolume + `\n(?:.*\n){5} *path: token\n`),
		optional(`- mountPath: ` + tokenDir + `\n.*\n.*\n`),
		optional(`- name: ` + nodeAPIEnv + `\n(?:.*\n){4}`),
		replacePart("x-features-x",
			"if "+nodeAPIEnabled+" }}"+nodeAPIText("{{ .Release.Namespace | quote }}")+"{{ end"),
		{
			regexp.MustCompile(`x-workloadCASecret-x`),
			`{{ default "` + WorkloadCAName + `" .Values.workloadIdentity.caSecret | quote }}`,
		},
	}
}
