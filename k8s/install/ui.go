package install

import (
	"fmt"
	"regexp"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/internal/ports"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
)

const (
	// UIName names the objects of the shared UI.
	UIName = "causeway-ui" // also policy.UIPolicy
	// ObserverName names the ClusterRole that lets users read flows through the UI.
	ObserverName = "causeway-observer"
	// UIFlowsProxy is the UI's port for flows, as the API server's service proxy
	// names it. It differs from the pages' port, because the service proxy would pass
	// on a user's identity headers from an address that may be trusted.
	UIFlowsProxy = "https:" + UIName + ":flows"
)

const (
	uiComponent  = "ui"
	uiSecretName = UIName + "-tls"
	uiAgentsName = UIName + "-agents"
	uiCertDir    = "/etc/causeway-ui"
	uiPagesPort  = 8080
	uiFlowsPort  = 8443
)

func (o *Options) uiObjects() []runtime.Object {
	u := o.UI
	v := o.values()
	if !u.Enabled {
		return nil
	}
	all := v.uiObjects(u.agentPort(), u.args(), u.ingress())
	if len(u.Observers) == 0 {
		return all
	}
	var subjects []any
	for _, group := range u.Observers {
		subjects = append(subjects, map[string]any{"apiGroup": rbacv1.GroupName, "kind": "Group", "name": group})
	}
	return append(all, observerObjects(subjects)...)
}

// clientSecretArgs returns the controller's flags for the certificates of the UI
// and Hubble's clients.
func (o *Options) clientSecretArgs() (args []string) {
	if o.UI.Enabled {
		args = append(args, uiSecretFlag)
	}
	if o.Hubble.Service {
		args = append(args, hubbleSecretFlag)
	}
	return args
}

const (
	uiSecretFlag     = "--ui-secret=" + uiSecretName
	hubbleSecretFlag = "--hubble-secret=" + hubbleSecretName
)

// uiObjects has the NetworkPolicy before the pod, which is thus never open.
func (v values) uiObjects(agentPort int, args []string, ingress any) []runtime.Object {
	policy := kube.OfKind("networking.k8s.io/v1", "NetworkPolicy")
	policy.SetNamespace(v.namespace)
	policy.SetName(UIName)
	policy.SetLabels(labels(uiComponent))
	spec := map[string]any{
		"podSelector": map[string]any{"matchLabels": map[string]any{labelName: "causeway", labelComponent: uiComponent}},
		"policyTypes": []any{"Ingress"},
	}
	policy.Object["spec"] = spec
	if ingress != nil {
		spec["ingress"] = ingress
	}
	// The UI falls back to it. One agent should respond, since each has its own status.
	agents := v.agentService(uiAgentsName, "api", agentPort, agentPort)
	agents.Spec.SessionAffinity = corev1.ServiceAffinityClientIP
	return slices.Concat(v.clientSecret(uiSecretName), []runtime.Object{
		v.serviceAccount(UIName, uiComponent),
		&rbacv1.ClusterRole{ObjectMeta: v.clusterMeta(UIName, uiComponent), Rules: []rbacv1.PolicyRule{
			// Reviews are questions, and are not stored.
			rule("authentication.k8s.io", []string{"tokenreviews"}, "create"),
			rule("authorization.k8s.io", []string{"subjectaccessreviews"}, "create"),
			rule("", []string{"namespaces"}, "list"),
			// The tickets of "clustermesh observe".
			rule("certificates.k8s.io", []string{"certificatesigningrequests"}, "get"),
		}},
		&rbacv1.ClusterRoleBinding{
			ObjectMeta: v.clusterMeta(UIName, uiComponent),
			RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: UIName},
			Subjects:   []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Name: UIName, Namespace: v.namespace}},
		},
		agents,
		&corev1.Service{ObjectMeta: v.meta(UIName, uiComponent), Spec: corev1.ServiceSpec{
			Selector: selector(uiComponent), IPFamilyPolicy: new(corev1.IPFamilyPolicyPreferDualStack),
			Ports: []corev1.ServicePort{
				{Name: "http", Port: 80, Protocol: corev1.ProtocolTCP, TargetPort: intstr.FromInt32(uiPagesPort)},
				{Name: "flows", Port: uiFlowsPort, Protocol: corev1.ProtocolTCP, TargetPort: intstr.FromInt32(uiFlowsPort)},
			},
		}},
		policy.Unstructured, v.uiServer(agentPort, args),
	})
}

// ingress returns the NetworkPolicy's rules, or nil.
func (u UI) ingress() any {
	namespaces := func(label, value string) any {
		return map[string]any{"namespaceSelector": map[string]any{"matchLabels": map[string]any{label: value}}}
	}
	port := func(number int64) any { return []any{map[string]any{"port": number, "protocol": "TCP"}} }
	var from, rules []any
	for _, name := range u.AllowNamespaces {
		from = append(from, namespaces(corev1.LabelMetadataName, name))
	}
	for _, cidr := range u.AllowCIDRs {
		from = append(from, map[string]any{"ipBlock": map[string]any{"cidr": cidr.String()}})
	}
	if u.AllowGateways {
		from = append(from, namespaces("causeway.io/entity", "ingress"))
	}
	if from != nil { // An empty list would admit everyone.
		rules = append(rules, map[string]any{"from": from, "ports": port(uiPagesPort)})
	}
	if len(u.Observers) > 0 { // The API server may connect from anywhere.
		rules = append(rules, map[string]any{"ports": port(uiFlowsPort)})
	}
	if rules == nil {
		return nil
	}
	return rules
}

func observerObjects(subjects any) []runtime.Object {
	binding := kube.OfKind(rbacv1.SchemeGroupVersion.String(), "ClusterRoleBinding")
	binding.SetName(ObserverName)
	binding.SetLabels(labels(uiComponent))
	binding.Object["roleRef"] = map[string]any{"apiGroup": rbacv1.GroupName, "kind": "ClusterRole", "name": ObserverName}
	binding.Object["subjects"] = subjects
	return []runtime.Object{
		&rbacv1.ClusterRole{ObjectMeta: scope{}.clusterMeta(ObserverName, uiComponent), Rules: []rbacv1.PolicyRule{
			named(rule("", []string{"services/proxy"}, "get", "create"), UIFlowsProxy),
			rule("certificates.k8s.io", []string{"certificatesigningrequests"}, "create"),
		}},
		binding.Unstructured,
	}
}

func (v values) uiServer(agentPort int, args []string) *appsv1.Deployment {
	pod := v.unprivilegedPod(uiComponent, append([]string{
		"shared-ui", "--cluster=" + v.clusterName,
		fmt.Sprint("--listen=:", uiPagesPort), fmt.Sprint("--flows-listen=:", uiFlowsPort),
		"--agents=$(NODE_IP)," + uiAgentsName + "." + v.namespace + ".svc", fmt.Sprint("--agent-port=", agentPort),
		"--certs=" + uiCertDir,
	}, args...))
	// It is an ordinary pod, to which its NetworkPolicy applies.
	pod.ServiceAccountName = UIName
	pod.HostNetwork = false
	pod.Tolerations = nil
	pod.DNSPolicy = corev1.DNSClusterFirst
	// With items, the pod starts only when the controller has filled the Secret.
	certs := &corev1.SecretVolumeSource{SecretName: uiSecretName, DefaultMode: new(int32(0o440))}
	for _, key := range []string{naming.AuthorityCert, corev1.TLSCertKey, corev1.TLSPrivateKeyKey} {
		certs.Items = append(certs.Items, corev1.KeyToPath{Key: key, Path: key})
	}
	pod.Volumes = []corev1.Volume{{Name: "certs", Secret: certs}}
	c := &pod.Containers[0]
	c.VolumeMounts = []corev1.VolumeMount{{Name: "certs", MountPath: uiCertDir, ReadOnly: true}}
	c.Env = []corev1.EnvVar{fieldEnv("NODE_IP", "status.hostIP")}
	c.Ports = []corev1.ContainerPort{
		{Name: "http", ContainerPort: uiPagesPort, Protocol: corev1.ProtocolTCP},
		{Name: "flows", ContainerPort: uiFlowsPort, Protocol: corev1.ProtocolTCP},
	}
	c.ReadinessProbe = &corev1.Probe{
		TCPSocket:     &corev1.TCPSocketAction{Port: intstr.FromInt32(uiPagesPort)},
		PeriodSeconds: 10, TimeoutSeconds: 5,
	}
	v.customize(uiComponent, &pod)
	return &appsv1.Deployment{
		ObjectMeta: v.meta(UIName, uiComponent),
		Spec: appsv1.DeploymentSpec{
			Replicas: new(int32(1)), Selector: &metav1.LabelSelector{MatchLabels: selector(uiComponent)},
			Strategy: appsv1.DeploymentStrategy{Type: appsv1.RollingUpdateDeploymentStrategyType},
			Template: corev1.PodTemplateSpec{ObjectMeta: v.podMeta(uiComponent, nil), Spec: pod},
		},
	}
}

const (
	uiEnabled              = "(.Values.ui).enabled"
	uiAgentPortPlaceholder = 54302
	// clientSecretTemplate is [Options.clientSecretArgs] as a template.
	clientSecretTemplate = `{{ if ` + uiEnabled + ` }} ` + uiSecretFlag + `{{ end }}` +
		`{{ if ` + hubbleServiceEnabled + ` }} ` + hubbleSecretFlag + `{{ end }}`
)

func (v values) uiParts() []chartPart {
	return []chartPart{
		{uiEnabled, v.uiObjects(uiAgentPortPlaceholder, []string{"x-uiArgs-x"}, "x-uiIngress-x")},
		{"and " + uiEnabled + " (.Values.ui).observers", observerObjects("x-uiObservers-x")},
	}
}

func uiReplacements() []replacement {
	return []replacement{
		action(fmt.Sprint(uiAgentPortPlaceholder), portAt("ui.agentPort", ports.UIAgent)),
		listItems("x-uiArgs-x", "causeway.uiArgs"),
		{
			regexp.MustCompile(`(?m)^( *)ingress: x-uiIngress-x$`),
			"${1}{{- with include \"causeway.uiIngress\" . }}\n${1}ingress: {{ . }}\n${1}{{- end }}",
		},
		replacePart("x-uiObservers-x", `include "causeway.uiObservers" .`),
	}
}

// uiHelpers are the templates for [UI.args], [UI.configText], [UI.ingress] and the
// observers' subjects.
func uiHelpers() string {
	args := ""
	for _, s := range (UI{}).settings() {
		args += fmt.Sprintf("{{- with %s }} --%s={{ . }}{{ end -}}\n", valueAt("ui."+s.value), s.flag)
	}
	port := func(number int) string { return fmt.Sprintf(`(list (dict "port" %d "protocol" "TCP"))`, number) }
	return `{{- define "causeway.uiArgs" -}}
` + args + `{{- range get .Values.ui "trustedProxies" | default list }} --trusted-proxies={{ . }}{{ end -}}
{{- end -}}
{{- define "causeway.ui" -}}
{{- if ` + uiEnabled + ` }}
ui: {listen: "0.0.0.0:{{ ` + portAt("ui.agentPort", ports.UIAgent) + ` }}"}{{ end -}}
{{- end -}}
{{- define "causeway.uiIngress" -}}
{{- $from := list }}{{ $rules := list -}}
{{- range get .Values.ui "allowNamespaces" | default list -}}
{{- $from = append $from (dict "namespaceSelector" (dict "matchLabels" (dict "kubernetes.io/metadata.name" .))) -}}
{{- end -}}
{{- range get .Values.ui "allowCIDRs" | default list -}}
{{- $from = append $from (dict "ipBlock" (dict "cidr" .)) -}}
{{- end -}}
{{- if get .Values.ui "allowGateways" -}}
{{- $from = append $from (dict "namespaceSelector" (dict "matchLabels" (dict "causeway.io/entity" "ingress"))) -}}
{{- end -}}
{{- if $from }}{{ $rules = append $rules (dict "from" $from "ports" ` + port(uiPagesPort) + `) }}{{ end -}}
{{- if get .Values.ui "observers" }}{{ $rules = append $rules (dict "ports" ` + port(uiFlowsPort) + `) }}{{ end -}}
{{- with $rules }}{{ toJson . }}{{ end -}}
{{- end -}}
{{- define "causeway.uiObservers" -}}
{{- $subjects := list -}}
{{- range .Values.ui.observers -}}
{{- $subjects = append $subjects (dict "apiGroup" "` + rbacv1.GroupName + `" "kind" "Group" "name" .) -}}
{{- end -}}
{{- toJson $subjects -}}
{{- end -}}
`
}
