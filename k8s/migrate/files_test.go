package migrate

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/k8s/manifestfile"
)

type files = map[string]string

func writeTree(dir string, all files) {
	for name, text := range all {
		path := filepath.Join(dir, name)
		must(0, os.MkdirAll(filepath.Dir(path), 0o700))
		must(0, os.WriteFile(path, []byte(text), 0o600))
	}
}

// verdicts returns those of each cluster.
func verdicts(r *Report) string {
	if r.Clusters == nil {
		return fmt.Sprint(r.Alongside.Verdict, " ", r.Replace.Verdict)
	}

	var all []string
	for _, cluster := range r.Clusters {
		all = append(all, cluster.Name+": "+verdicts(cluster))
	}
	return strings.Join(all, ", ")
}

func helmRelease(spec string) string {
	return "{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: cilium}, " +
		"spec: {chart: {spec: {chart: cilium, version: 1.20.0}}, " + spec + "}}\n---\n"
}

func configMap(name, key, text string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {%s: %s}}\n---\n", name, key, encoded(text))
}

func application(spec string) string {
	return "{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: cni}, spec: {" + spec + "}}\n"
}

func fluxKustomization(spec string) string {
	return "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: infra}, spec: {" + spec + "}}\n---\n"
}

func terraform(values string) string {
	return "resource \"helm_release\" \"cilium\" {\n  chart = var.chart\n  values = [\n    " + values + "\n  ]\n  wait = true\n}\n"
}

const (
	plain     = "ipam: {mode: kubernetes}"
	netkit    = "bpf: {datapathMode: netkit}"
	umbrella  = "{apiVersion: v2, name: platform, dependencies: [{name: cilium, version: 1.20.0}]}"
	twoMaps   = "valuesFrom: [{kind: ConfigMap, name: cilium-values}, {kind: ConfigMap, name: prod}]"
	upstream  = "chart: cilium, targetRevision: 1.20.0"
	undecided = "unknown unknown"
)

var egressPolicy = custom("EgressGatewayPolicy", "")

// trees are directories as people keep them. text is in the JSON of the report.
var trees = map[string]struct {
	files          files
	verdicts, text string
}{
	"second ConfigMap": {files{"a.yaml": helmRelease(twoMaps) + configMap("cilium-values", "values.yaml", plain) + egressPolicy +
		configMap("prod", "values.yaml", "{egressGateway: {enabled: true}, policyEnforcementMode: always}")}, "works blocked", "mode: always"},
	"missing ConfigMap":  {files{"a.yaml": helmRelease(twoMaps) + configMap("cilium-values", "values.yaml", plain)}, undecided, "ConfigMap prod"},
	"optional ConfigMap": {files{"a.yaml": helmRelease("valuesFrom: [{kind: ConfigMap, name: x, optional: true}]")}, undecided, "--assume-defaults"},
	"another namespace's": {files{"a.yaml": strings.Replace(helmRelease("valuesFrom: [{kind: ConfigMap, name: x}]"), "name: cilium", "name: cilium, namespace: a", 1) +
		configMap("x, namespace: b", "values.yaml", plain)}, undecided, "ConfigMap x"},
	"host from a Secret": {files{"a.yaml": helmRelease("values: {" + plain + "}, valuesFrom: [{kind: Secret, name: x, valuesKey: host, targetPath: k8sServiceHost}]")},
		"works works", "host of Secret x"},
	"encrypted Secret": {files{"a.yaml": helmRelease("valuesFrom: [{kind: Secret, name: x}]") +
		"{kind: Secret, metadata: {name: x}, stringData: {values.yaml: 'ENC[AES256_GCM,data:a,type:str]'}, sops: {}}"}, undecided, "encrypted"},
	"generated ConfigMap": {files{
		"release.yaml": helmRelease("valuesFrom: [{kind: ConfigMap, name: x}]"), "helm/v.yaml": plain + "\n\nbpf:\n  datapathMode: netkit",
		"kustomization.yaml": "{resources: [release.yaml, 'https://example.com/crds.yaml'], configMapGenerator: [{name: x, files: [values.yaml=helm/v.yaml]}]}",
	}, "blocked differs", `"source":"helm/v.yaml:4"`},
	"line in a string": {files{"a.yaml": "kind: HelmChart\nmetadata: {name: x}\nspec:\n  chart: cilium\n  valuesContent: |\n    # c\n    bpf:\n      datapathMode: netkit"},
		"blocked differs", `"source":"a.yaml:8"`},
	"another name": {files{"a.yaml": "{kind: HelmRelease, metadata: {name: cni}, spec: {chartRef: {kind: OCIRepository, name: x}, values: {" + netkit + "}}}"},
		"blocked differs", "netkit"},
	"remote umbrella": {files{"a.yaml": "{kind: HelmRelease, metadata: {name: x}, spec: {chart: {spec: {chart: platform}}, values: {cilium: {" + plain + "}}}}"},
		undecided, "chart platform"},
	"post-renderer": {files{"a.yaml": helmRelease("postRenderers: [{kustomize: {patches: [{target: {name: cilium-config}}]}}]")}, undecided, "post-renderer"},
	"stray patch":   {files{"a.yaml": "{kind: HelmRelease, metadata: {name: cilium}, spec: {values: {" + plain + "}}}"}, undecided, "it is a patch"},

	"Flux's variables": {files{
		"flux/ks.yaml":    fluxKustomization("path: ./apps/cni, postBuild: {substituteFrom: [{kind: ConfigMap, name: vars}]}") + configMap("vars", "MODE", "netkit"),
		"apps/cni/a.yaml": helmRelease("values: {bpf: {datapathMode: '${MODE:=veth}'}}"),
	}, "blocked differs", "netkit"},
	"unread variables": {files{
		"flux/ks.yaml":    fluxKustomization("path: ./apps/cni, postBuild: {substituteFrom: [{kind: Secret, name: vars}]}"),
		"apps/cni/a.yaml": helmRelease("values: {bpf: {datapathMode: '${MODE:=veth}'}}"),
	}, undecided, "bpf.datapathMode depends on ${MODE:=veth}"},
	"default": {files{"values.yaml": "bpf:\n  datapathMode: ${MODE:-netkit}"}, "blocked differs", "--var MODE=VALUE"},

	"missing values file": {files{"a.yaml": application("sources: [{" + upstream + ", helm: {valueFiles: [$v/a/values.yaml, $v/b/values.yaml]}}, {ref: v}]"),
		"a/values.yaml": plain}, undecided, "$v/b/values.yaml"},
	"optional values file": {files{"a.yaml": application("sources: [{" + upstream + ", helm: {ignoreMissingValueFiles: true, " +
		"valueFiles: [$v/a/values.yaml, $v/b/values.yaml]}}, {ref: v}]"), "a/values.yaml": plain}, "works works", "does not exist"},
	"missing chart": {files{"a.yaml": application("source: {path: charts/cilium, helm: {valuesObject: {" + plain + "}}}")}, undecided, "charts/cilium"},
	"list generator": {files{"a.yaml": "{kind: ApplicationSet, spec: {generators: [{list: {elements: [{name: east, mode: veth}, {name: west, mode: netkit}]}}], " +
		"template: {metadata: {name: '{{name}}'}, spec: {source: {" + upstream + ", helm: {valuesObject: {" + plain + ", bpf: {datapathMode: '{{ .mode }}'}}}}}}}}"},
		"east: works works, west: blocked differs", ""},
	"cluster generator": {files{
		"a.yaml": "{kind: ApplicationSet, spec: {generators: [{clusters: {}}], template: {spec: {sources: [{" + upstream +
			", helm: {valueFiles: [$v/envs/common.yaml, '$v/envs/{{name}}/cni.yaml']}}]}}}}",
		"envs/common.yaml": plain, "envs/east/cni.yaml": "MTU: 1400", "envs/west/cni.yaml": netkit,
	}, "east: works works, west: blocked differs", ""},
	"directory generator": {files{
		"a.yaml": "{kind: ApplicationSet, spec: {generators: [{git: {directories: [{path: system/*}]}}], template: {spec: " +
			"{source: {path: '{{path}}', helm: {valueFiles: [prod.yaml]}}}}}}",
		"system/cni/Chart.yaml": umbrella, "system/cni/values.yaml": "cilium: {" + plain + "}", "system/cni/prod.yaml": "cilium: {" + netkit + "}",
	}, "blocked differs", ""},

	"umbrella chart": {files{"Chart.yaml": umbrella, "values.yaml": "cilium: {" + plain + ", egressGateway: {enabled: true}}",
		"templates/a.yaml": "{{- if .Values.x }}\napiVersion: cilium.io/v2\nkind: CiliumEgressGatewayPolicy\nmetadata:\n  name: {{ .Release.Name }}\n{{- end }}"},
		"works blocked", "{{ .Release.Name }}"},
	"RKE2":       {files{"a.yaml": "{kind: HelmChartConfig, metadata: {name: rke2-cilium}, spec: {valuesContent: 'MTU: 1400'}}"}, "works works", "!nodeCIDRs"},
	"OpenShift":  {files{"a.yaml": "{apiVersion: cilium.io/v1alpha1, kind: CiliumConfig, metadata: {name: cilium}, spec: {" + plain + "}}"}, "blocked blocked", "OpenShift"},
	"own format": {files{"apps.yaml": "apps: [{name: cni, chart: cilium}]", "cilium/values.yaml": netkit}, undecided, "does not know"},
	"kOps":       {files{"a.yaml": "{kind: Cluster, spec: {networking: {cilium: {enableEncryption: true}}}}"}, undecided, "a.yaml:1: cilium configures"},
	"Talos": {files{"patch.yaml": "cluster: {inlineManifests: [{contents: " + encoded("kind: ConfigMap\nmetadata: {name: cilium-config}\ndata: {datapath-mode: netkit}") + "}]}"},
		"blocked differs", "netkit"},
	"copy for bootstrapping": {files{"flux/a.yaml": helmRelease("values: {"+plain+"}") + pool, "ansible/a.yaml.j2": custom("LoadBalancerIPPool", "blocks: [{cidr: '{{ x }}'}]")},
		"works differs", "192.0.2.64/27"},
	"stale rendering": {files{"flux/a.yaml": helmRelease("values: {" + netkit + "}"), "talos/a.yaml": configMap("cilium-config", "datapath-mode", "veth")},
		"flux: blocked differs, talos: works differs", ""},

	"carried placeholders": {files{"a.yaml": "kind: HelmChartProxy\nspec:\n  chartName: cilium\n  valuesTemplate: |\n    k8sServiceHost: {{ .Host }}\n" +
		"    {{- if .X }}\n    operator: {replicas: 1}\n    {{- end }}\n    " + netkit}, "blocked differs", `host: {{ .Host }}\n`},
	"conditional value": {files{"values.yaml.j2": "hubble: {}\n{% if x %}\nencryption:\n  enabled: true\n{% endif %}"}, undecided, "values.yaml.j2:4: encryption.enabled depends on {% if x %}"},
	"conditional string": {files{"a.yaml": "kind: HelmChart\nspec:\n  chart: cilium\n  {{ if .X }}\n  valuesContent: |\n    " + netkit + "\n  {{ end }}"},
		undecided, "the values come from {{ if .X }}"},
	"Ansible": {files{"templates/v.j2": "k8sServiceHost: {{ ip }}\n" + netkit, "tasks/main.yml": "[{template: {src: v.j2, dest: /srv/v.yaml}}, " +
		"{helm: {chart_ref: cilium/cilium, values_files: [/srv/v.yaml]}}]"}, "blocked differs", "host: {{ ip }}"},
	"inserted values": {files{"values.yaml": "hubble: {}\n{{ toYaml .more }}"}, undecided, "{{ toYaml .more }} inserts"},
	"BGP's placeholders": {files{"values.yaml": bgp + "\n" + plain, "bgp.yaml": custom("LoadBalancerIPPool", "blocks: [{cidr: '${POOL}'}]") +
		custom("BGPClusterConfig", "bgpInstances: [{name: a, localASN: ${ASN}, peers: [{name: b, peerASN: '64512', peerAddress: '${ROUTER}'}]}]")},
		"works differs", `myASN: ${ASN}\n  peerASN: 64512\n  peerAddress: ${ROUTER}\n`},
	"policy's placeholder": {files{"values.yaml": plain, "a.yaml": ipBlock("cidr: '${LAN}'")}, undecided, "spec.egress.0.to.0.ipBlock.cidr depends on ${LAN}"},

	"script with --set":         {files{"values.yaml": plain, "up.sh": "helm install cilium cilium/cilium -f values.yaml \\\n --set bpf.datapathMode=netkit"}, undecided, "up.sh:2: it sets bpf.datapathMode"},
	"script with a file":        {files{"values.yaml": plain, "up.sh": "cilium install -f values.yaml -f /tmp/more.yaml"}, undecided, "more.yaml"},
	"script with a host":        {files{"values.yaml": plain, "up.sh": "cilium install -f values.yaml --set k8sServiceHost=$1\ncilium clustermesh enable"}, "works differs", "standby: true"},
	"Terraform":                 {files{"values.yaml": plain, "main.tf": "resource \"helm_release\" \"x\" {\n chart = \"cilium\"\n set {\n name = \"encryption.enabled\"\n }\n}"}, undecided, "encryption.enabled"},
	"Terraform with a literal":  {files{"values.yaml": plain, "main.tf": terraform(`file("values.yaml"), yamlencode(local.more)`)}, undecided, "main.tf:1"},
	"Terraform with a template": {files{"values.yaml": plain, "main.tf": terraform(`templatefile("${path.module}/values.yaml", { ip = var.ip })`)}, "works works", ""},
	"script with arguments":     {files{"values.yaml": plain, "up": "#!/bin/sh\nhelm install cilium cilium/cilium -f values.yaml $EXTRA_ARGS"}, undecided, "a variable may add"},
	"distant values":            {files{"a/cilium/values.yaml": plain, "b/c/d.yaml": "encryption: {enabled: true}"}, undecided, "b/c/d.yaml:1: it may be"},
	"optional overlay": {files{"net/Chart.yaml": umbrella, "net/values.yaml": "cilium: {" + plain + ", " + netkit + "}", "kind.yaml": "cilium: {bpf: {datapathMode: veth}}"},
		"kind: works works, net: blocked differs", ""},
	"script with a version": {files{"values.yaml": plain, "up.sh": "cilium install --version 1.13.4 -f values.yaml"}, "blocked works", "Cilium 1.13.4"},
	"only a script":         {files{"up.sh": "cilium install"}, undecided, "does not evaluate scripts"},
	"files without order":   {files{"cilium/a.yaml": netkit, "cilium/b.yaml": "bpf: {datapathMode: veth}"}, undecided, "Helm's order"},
	"a file for each": {files{"common.yaml": plain + "\negressGateway: {enabled: true}", "values-1.yaml": "cluster: {name: east}\nhubble: {}",
		"values-2.yaml": "cluster: {name: west}\n" + netkit}, "east: works differs, west: blocked differs", ""},
	"a directory for each": {files{
		"clusters/east/a.yaml":   helmRelease(twoMaps) + configMap("prod", "values.yaml", "egressGateway: {enabled: true}"),
		"clusters/east-2/a.yaml": helmRelease(twoMaps) + configMap("prod", "values.yaml", "egressGateway: {enabled: true}"), "clusters/east-2/b.yaml": egressPolicy,
		"clusters/west/a.yaml": helmRelease(twoMaps), "shared/a.yaml": configMap("cilium-values", "values.yaml", plain),
	}, "east: works differs, east-2: works blocked, west: unknown unknown", "west: clusters/west/a.yaml:1"},
}

func checkTree(t *testing.T, all files) *Report {
	t.Chdir(t.TempDir())
	writeTree(".", all)
	return must(Files(context.Background(), []string{"."}, manifestfile.Options{}, Options{}))
}

func TestTrees(t *testing.T) {
	for name, tc := range trees {
		t.Run(name, func(t *testing.T) {
			r := checkTree(t, tc.files)
			got := strings.NewReplacer(`\u003c`, "<", `\u003e`, ">").Replace(encoded(r))
			expect(t, "("+verdicts(r)+") "+got, "("+tc.verdicts+")", tc.text)
			if tc.verdicts == undecided && (r.Passed(false) || r.Alongside.Files != nil || r.Replace.Files != nil) {
				t.Errorf("it passed, or was translated: %s", got)
			}
		})
	}
}

// overlays patch IPsec into east's release with kustomize, and netkit into west's with Flux.
var overlays = files{
	"base/release.yaml":                helmRelease("values: {" + plain + ", MTU: '${MTU}', hostFirewall: {enabled: true}}"),
	"base/kustomization.yaml":          "{namespace: kube-system, resources: [release.yaml, 'https://example.com/crds.yaml']}",
	"overlays/east/kustomization.yaml": "{resources: [../../base], patches: [{path: patch.yaml}]}",
	"overlays/east/patch.yaml": "{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: cilium, namespace: kube-system}, " +
		"spec: {values: {encryption: {enabled: true}}}}",
	"overlays/west/flux.yaml": fluxKustomization("path: ./base, patches: [{target: {kind: HelmRelease}, patch: " +
		encoded("- {op: add, path: /spec/values/bpf, value: {datapathMode: netkit}}") + "}]"),
}

func TestKustomizeAppliesPatches(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	testenv.Tools(t, "kubectl")
	r := checkTree(t, overlays)
	expect(t, verdicts(r)+encoded(r), "east: differs blocked, west: blocked differs", "mtu: ${MTU}",
		`"source":"a patch in overlays/west/flux.yaml"`, `"source":"base/release.yaml:1"`)
}

func TestPatchesWithoutKustomizeAreNamed(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	r := checkTree(t, overlays)
	expect(t, verdicts(r)+encoded(r), "east: unknown unknown, west: unknown unknown", "that needs kubectl")
	expect(t, r.Clusters[0].Pipe+"; "+r.Clusters[1].Pipe, "kubectl kustomize overlays/east; flux build kustomization infra --path base")
}

func TestPatchOfARenderedChartIsNamed(t *testing.T) {
	r := checkTree(t, files{"kustomization.yaml": "{helmCharts: [{name: cilium, repo: 'https://charts.example'}], " +
		"patches: [{target: {kind: ConfigMap}, patch: '[{op: add, path: /data/enable-ipsec, value: x}]'}]}"})
	expect(t, verdicts(r)+" "+r.Pipe, undecided+" kubectl kustomize . --enable-helm")
}

func TestBuiltInTransformersNeedNoProgram(t *testing.T) {
	const policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, spec: {podSelector: {}}}"
	with := func(kind string) files {
		transformer := "{apiVersion: builtin, kind: " + kind + ", metadata: {name: a, namespace: blog}, unsetOnly: true}"
		return files{
			"cilium/values.yaml": plain, "blog/policy.yaml": policy,
			"blog/kustomization.yaml": "{resources: [policy.yaml], transformers: [" + encoded(transformer) + "]}",
		}
	}

	expect(t, verdicts(checkTree(t, with("NamespaceTransformer"))), "works works")
	expect(t, verdicts(checkTree(t, with("PatchTransformer"))), undecided)
}

func TestPreflightIsNoInstallation(t *testing.T) {
	const preflight = "{agent: false, operator: {enabled: false}, preflight: {enabled: true}}"

	expect(t, verdicts(checkText(preflight)), undecided)
	expect(t, verdicts(checkTree(t, files{"a.yaml": helmRelease("values: " + preflight)})), undecided)

	r := checkTree(t, files{"cilium/values.yaml": netkit, "cilium-preflight/values.yaml": preflight})
	if r.Clusters != nil {
		t.Errorf("got two installations: %s", verdicts(r))
	}
	expect(t, verdicts(r), "blocked differs")
}

func TestDefaultValuesInADirectory(t *testing.T) {
	values := plain + "\nhubble: {tls: {auto: {method: helm}}}\nnodeinit: {startup: {preScript: install}}\nserviceAccounts: {cilium: {name: cilium}}"
	expect(t, verdicts(checkTree(t, files{"cilium/values.yaml": values})), "works works")
}

func TestObjectDeployedTwiceNamesBoth(t *testing.T) {
	deploy := func(value string) string {
		return fluxKustomization("path: ./apps/pool, postBuild: {substitute: {CIDR: " + value + "}}")
	}
	r := checkTree(t, files{
		"cilium/values.yaml": plain, "flux/one.yaml": deploy("192.0.2.0/28"), "flux/two.yaml": deploy("192.0.2.16/28"),
		"apps/pool/pool.yaml": "{apiVersion: cilium.io/v2, kind: CiliumLoadBalancerIPPool, metadata: {name: a}, spec: {blocks: [{cidr: '${CIDR}'}]}}",
	})
	expect(t, encoded(r), "by flux/one.yaml:1 and by flux/two.yaml:1")
}

func TestGatewayThatAsksCiliumForAnIP(t *testing.T) {
	r := checkText(plain, "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, "+
		"spec: {gatewayClassName: public, infrastructure: {annotations: {lbipam.cilium.io/ips: 192.0.2.70}}}}")
	expect(t, encoded(r), "Gateway default/edge", "metallb.io/loadBalancerIPs: 192.0.2.70")
}
