package install

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/internal/ports"
	"causeway/internal/version"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/valuesfile"
)

//go:generate go run causeway/deploy/chart ../../deploy/helm/causeway

// Stand-ins for values that must have a specific type, such as a member count
// or a size.
const (
	membersPlaceholder = 77777
	portPlaceholder    = 55555
	sizePlaceholder    = "77777Gi"
)

// clusterName is the template expression for the cluster's name.
const clusterName = `required "clusterName is required: set it to the cluster's name in the mesh" .Values.clusterName`

// placeholderValues returns the values for a chart's objects. They are
// placeholders, which the replacements turn into template actions. Whole values
// are quoted, so that user input cannot inject YAML.
func placeholderValues() (values, []replacement) {
	v := values{
		clusterName: "x-clusterName-x", clusterID: "x-clusterID-x", scope: scope{"x-namespace-x"},
		image: "x-image-x", mode: "x-mode-x", podCIDRs: "x-podCIDRs-x",
		serviceCIDRs: "x-serviceCIDRs-x", apiHost: "x-apiHost-x", apiPort: "x-apiPort-x",
		encryption: "x-encryption-x", logLevel: "x-logLevel-x", masquerade: "x-masquerade-x",
		chained: "x-chained-x", members: membersPlaceholder,
		storeSpec: "x-storeSpec-x", storeEndpoints: "x-storeEndpoints-x",
		storageClass: "x-storageClass-x", storageSize: sizePlaceholder, storeToken: "x-storeToken-x",
		metricsListen: "x-metricsListen-x", metricsPort: portPlaceholder,
		cniBinDir: "x-cniBinDir-x", cniConfDir: "x-cniConfDir-x", cniBinKind: "x-cniBinKind-x",
		cniConfKind: "x-cniConfKind-x",
		config:      "x-config-x", configHash: "x-configHash-x", onNodes: true,
		storeURLs: "x-storeURLs-x", controllerArgs: []string{"x-controllerArgs-x"}, externalCIDRs: "x-externalCIDRs-x",
		flows: "x-flows-x", tracing: "x-tracing-x", flowVolumes: []corev1.Volume{{Name: "x-flowVolumes-x"}},
		flowMounts:  []corev1.VolumeMount{{Name: "x-flowVolumes-x"}},
		credentials: credentials{shared: true, perNode: true}, nodeAPI: true, features: "x-features-x",
		workloadCASecret: "x-workloadCASecret-x", vaultToken: true,
		csiDriver: "x-csiDriver-x", kubeletDir: "x-kubeletDir-x",
	}
	var ports, settings []replacement
	v.ports, ports = placeholderPorts()
	v.settings = placeholderSettings(&settings)
	v.agentYAML() // It collects the settings' replacements.
	return v, slices.Concat(transitReplacements(), ports, []replacement{
		// Fields that are omitted unless their value is set.
		{
			regexp.MustCompile(`(?m)^( *)storageClassName: x-storageClass-x\n`),
			"$1{{- if or .Values.etcd.storageClass .Values.etcd.nodes }}\n${1}storageClassName: " +
				"{{ .Values.etcd.storageClass | quote }}\n$1{{- end }}\n",
		},
		{
			regexp.MustCompile(`(?m)^( *)seLinuxOptions:\n *type: spc_t\n`),
			"$1{{- if not .Values.etcd.storageClass }}\n${1}seLinuxOptions:\n$1  type: spc_t\n$1{{- end }}\n",
		},
		{regexp.MustCompile(
			`(?m)^( *)ports:\n( *)- containerPort: 55555\n( *)hostPort: 55555\n *name: metrics\n *protocol: TCP\n`),
			"$1{{- with int .Values.metrics.port }}\n${1}ports:\n${2}- containerPort: {{ . }}\n${3}hostPort: " +
				"{{ . }}\n${3}name: " + MetricsPortName + "\n${3}protocol: TCP\n$1{{- end }}\n"},
		replacePart("x-metricsListen-x", `with int .Values.metrics.port }}:{{ . }}{{ end`),
		replaceWhole("x-cniBinDir-x", cniBinDirAction), replaceWhole("x-cniConfDir-x", cniConfDirAction),
		replacePart("x-cniBinDir-x", cniBinDirAction), replacePart("x-cniConfDir-x", cniConfDirAction),
		replacePart("x-cniBinKind-x", cniKindAction(cniBinDirAction, DefaultCNIBinDir)),
		replacePart("x-cniConfKind-x", cniKindAction(cniConfDirAction, DefaultCNIConfDir)),
		{regexp.MustCompile(`(?m)^( *)- name: KUBERNETES_SERVICE_HOST\n( *)value: x-apiHost-x\n` +
			` *- name: KUBERNETES_SERVICE_PORT\n *value: x-apiPort-x\n`),
			"$1{{- with .Values.apiServer.host }}\n$1- name: KUBERNETES_SERVICE_HOST\n${2}value: " +
				"{{ . | quote }}\n$1- name: KUBERNETES_SERVICE_PORT\n${2}value: " +
				"{{ $$.Values.apiServer.port | quote }}\n$1{{- end }}\n"},
		{regexp.MustCompile(`(?m)^ *x-config-x$`), `    {{- include "causeway.agentConfig" . | nindent 4 }}`},
		replaceWhole("x-configHash-x", `include "causeway.agentConfig" . | sha256sum`),
		replacePart("x-masquerade-x", `default dict .Values.masquerade | toJson`),
		{regexp.MustCompile(`"x-clusterName-x"`), "{{ " + clusterName + " | quote }}"},
		{regexp.MustCompile(`"x-logLevel-x"`), "{{ .Values.logLevel | quote }}"},
		{regexp.MustCompile(`"x-encryption-x"`), `{{ include "causeway.encryption" . | quote }}`},
		pullPolicyReplacement(),
		replaceWhole("x-image-x", `include "causeway.image" .`), replaceWhole("x-namespace-x", ".Release.Namespace"),
		replacePart("x-clusterName-x", clusterName),
		replacePart("x-clusterID-x", "int .Values.clusterID"), replacePart("x-namespace-x", ".Release.Namespace"),
		replacePart("x-mode-x", ".Values.mode"), replacePart("x-chained-x", `eq .Values.mode "`+ModeChained+`"`),
		replacePart("x-podCIDRs-x", `default list .Values.podCIDRs | toJson`),
		replacePart("x-serviceCIDRs-x", `default list .Values.serviceCIDRs | toJson`),
		replacePart("77777Gi", ".Values.etcd.storageSize"),
		// The controller owns the number of etcd's pods.
		{regexp.MustCompile(`(?m)^ *replicas: 77777\n`), ""},
		replaceWhole("x-storeSpec-x", `include "causeway.storeSpec" .`),
		replacePart("x-storeEndpoints-x", `include "causeway.storeEndpoints" .`),
		dnsReplacement(), hubbleReplacement(),
		replacePart("x-storeToken-x", "default .Release.Name .Values.etcd.token"),
	}, controllerReplacements(), flowReplacements(), nodeAPIReplacements(), credentialsReplacements(), settings,
		csiDriverReplacements(), setupReplacements(), issuerReplacements(), uiReplacements(), globalDNSReplacements())
}

type replacement struct {
	pattern *regexp.Regexp
	action  string
}

func replacePart(placeholder, action string) replacement {
	return replacement{regexp.MustCompile(regexp.QuoteMeta(placeholder)), "{{ " + action + " }}"}
}

func replaceWhole(placeholder, action string) replacement {
	return replacement{
		regexp.MustCompile(`(?m): ` + regexp.QuoteMeta(placeholder) + `$`), ": {{ " + action + " | quote }}",
	}
}

// Chart returns the Helm chart's files, keyed by path. The chart creates the
// same objects as [Objects], except for the namespace and options, which Helm
// manages. A hook creates the CA and the CRDs.
func Chart() (map[string][]byte, error) {
	v, replacements := placeholderValues()
	config, err := toTemplate("the agents' configuration", []byte(v.agentYAML()), replacements)
	if err != nil {
		return nil, err
	}
	generator := valuesfile.Generator{TypeOf: valueType, TaintEffects: taintEffects, ResourceNames: resourceNames}
	defaults := generator.YAML()
	schema, err := generator.Schema()
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{
		"Chart.yaml": []byte(chartHead), "values.yaml": defaults, "values.schema.json": schema,
		"templates/NOTES.txt": []byte(chartNotes),
		"templates/_helpers.tpl": []byte(chartHelpers(config) + checkHelper() + workloadHelpers() +
			setupHelpers + valuesHelper + gatewayHelpers + flowHelpers() + uiHelpers() + globalDNSHelper()),
	}
	addDashboards(files)
	for name, text := range monitoring() {
		files["templates/"+name] = append([]byte(generated), text...)
	}
	always := chartPart{objects: v.objects()}
	driver := chartPart{csiDriverEnabled, v.csiDriverObjects()}
	chained := chartPart{`eq .Values.mode "` + ModeChained + `"`, v.ciliumAccess()}
	cni := chartPart{`eq .Values.mode "` + ModeCNI + `"`, networkConditionObjects(v.scope)}
	parts := slices.Concat(v.controllerParts(), v.uiParts(), v.hookParts(),
		[]chartPart{uninstallPart(v), testPodPart(v), driver, chained, cni, always})
	for _, p := range parts {
		all, err := kube.Entries(kube.WithKinds(p.objects))
		if err != nil {
			return nil, err
		}
		for _, e := range all {
			name, text, err := template(e, p.condition, replacements)
			if err != nil {
				return nil, err
			}
			files["templates/"+name] = append([]byte(generated), text...)
		}
	}
	return files, nil
}

// template returns an object's file name and template. An empty condition always holds.
func template(e kube.Entry, condition string, replacements []replacement) (name string, text []byte, err error) {
	replacements = append(workloadActions(e), replacements...)
	if text, err = yaml.Marshal(e.Object); err != nil {
		return "", nil, fmt.Errorf("chart: %s: %w", e, err)
	}
	if text, err = toTemplate(e.String(), text, replacements); err != nil {
		return "", nil, err
	}
	name = strings.ToLower(e.GetKind()) + "-" + strings.TrimPrefix(e.GetName(), "causeway-") + ".yaml"
	switch {
	case e.GetKind() == "Namespace":
		name = "namespace.yaml"
	case e.GetKind() == csiDriverKind:
		name = "csidriver.yaml"
	case e.GetKind() == "Job" && e.GetName() == setupName:
		text = nameAfterSpec(text)
	case isAdmission(e):
		supported := fmt.Sprintf(`not (semverCompare ">=%s-0 <%s-0" .Capabilities.KubeVersion.Version)`,
			minimumVersion, admissionSince)
		if condition != "" {
			supported = fmt.Sprintf("and (%s) (%s)", condition, supported)
		}
		condition = supported
	}
	if condition != "" {
		text = fmt.Appendf(nil, "{{- if %s }}\n%s{{- end }}\n", condition, text)
	}
	return name, text, nil
}

// The CNI directories in effect.
const (
	cniBinDirAction  = `(include "causeway.cniBinDir" . | default "` + DefaultCNIBinDir + `")`
	cniConfDirAction = `(.Values.cni.confDir | default "` + DefaultCNIConfDir + `")`
)

// cniKindAction is [Options.cniKind] as an action.
func cniKindAction(value, usual string) string {
	return fmt.Sprintf(`ternary %q %q (or (eq .Values.mode %q) (ne %s %q))`,
		corev1.HostPathDirectory, corev1.HostPathDirectoryOrCreate, ModeChained, value, usual)
}

// toTemplate replaces placeholders with template actions.
func toTemplate(name string, text []byte, replacements []replacement) ([]byte, error) {
	if bytes.Contains(text, []byte("{{")) {
		return nil, fmt.Errorf("chart: %s has what a template would take for an action", name)
	}
	for _, r := range replacements {
		text = r.pattern.ReplaceAll(text, []byte(r.action))
	}
	if left := regexp.MustCompile(`x-[A-Za-z]+-x`).Find(text); left != nil {
		return nil, fmt.Errorf("chart: %s: nothing takes the place of %s", name, left)
	}
	return text, nil
}

const generated = "{{- /* Generated from k8s/install by go generate. Change it there. */ -}}\n"

const chartHead = `# Generated from k8s/install by go generate. Change it there.
apiVersion: v2
name: causeway
description: Multi-cluster networking for Kubernetes, built on eBPF and WireGuard
type: application
version: ` + version.Development + `
# The tag of the default image. A release has its own version here.
appVersion: dev
kubeVersion: ">=` + minimumVersion + `-0"
`

const chartNotes = `Causeway is starting in namespace {{ .Release.Namespace }}. Check it with:

  clustermesh status --context CONTEXT --wait 5m
  helm test {{ .Release.Name }} --namespace {{ .Release.Namespace }}

The Secret ` + AuthorityName + ` holds the cluster's CA. Back it up.
To connect clusters with Peering resources, see docs/use/gitops.md.
`

func chartHelpers(config []byte) string {
	return fmt.Sprintf(`{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- define "causeway.storeMembers" -}}
{{- .Values.etcd.members | int | default (len (default list .Values.etcd.nodes)) -}}
{{- end -}}
{{- define "causeway.storeSpec" -}}
{"members":{{ include "causeway.storeMembers" . }},"nodes":{{ default list .Values.etcd.nodes | toStrings | toJson }},"onNodes":{{ not (empty (or .Values.etcd.nodes (and (eq .Values.mode "cni") (not .Values.etcd.storageClass)))) }},"token":{{ default .Release.Name .Values.etcd.token | toString | toJson }},"clientPort":{{ %[3]s }},"peerPort":{{ %[2]s }}}
{{- end -}}
{{- define "causeway.storeEndpoints" -}}
[{{- range $i := until (include "causeway.storeMembers" . | int | default 3) }}{{ if $i }},{{ end }}"https://%[1]s-{{ $i }}.%[1]s.{{ $.Release.Namespace }}.svc:{{ %[3]s }}"{{ end -}}]
{{- end -}}
{{- /* A file of values that has off without quotes has false. */ -}}
{{- define "causeway.encryption" -}}
{{- if kindIs "bool" .Values.encryption }}{{ ternary "on" "off" .Values.encryption }}{{ else }}{{ default "" .Values.encryption }}{{ end -}}
{{- end -}}
{{- define "causeway.agentConfig" -}}
{{- include "causeway.check" . -}}
%[4]s
{{- end -}}
`, StoreName, portAt("ports.etcdPeer", ports.EtcdPeer), portAt("ports.etcdClient", ports.EtcdClient), config)
}
