package migrate

import (
	"context"
	"os"
	"testing"

	"causeway/k8s/manifestfile"
)

func nodeConfig(namespace, defaults string) string {
	return "{apiVersion: cilium.io/v2, kind: CiliumNodeConfig, metadata: {name: tuning, namespace: " + namespace + "}, " +
		"spec: {defaults: {" + defaults + "}}}\n"
}

// Each tree has a place with settings or policies beside values that work.
func TestNothingPassesUnread(t *testing.T) {
	const (
		chart     = "helmCharts: [{name: cilium, repo: 'https://charts.example', valuesInline: {" + plain + "}}]\n"
		overrides = plain + "\n" + netkit + "\n---\nbpf: {datapathMode: veth}"
		encrypted = "'ENC[AES256_GCM,data:a,type:str]'"
	)
	release := helmRelease("values: {" + plain + "}")

	for name, tc := range map[string]struct {
		files          files
		verdicts, text string
	}{
		"second document": {files{"a.yaml": helmRelease("valuesFrom: [{kind: ConfigMap, name: x}]") + configMap("x", "values.yaml", overrides)},
			undecided, "only the first document"},
		"two levels":     {files{"values.yaml": netkit + "\ncilium: {" + plain + "}"}, undecided, "both under cilium"},
		"malformed file": {files{"cilium/values.yaml": plain, "cilium/prod.yaml": "encryption: ["}, undecided, "prod.yaml:1"},
		"another source": {files{"values.yaml": plain + "\ndaemon: {configSources: 'config-map:cilium-config,config-map:more'}"}, undecided, "config-map:more"},
		"usual sources":  {files{"values.yaml": plain + "\ndaemon: {configSources: 'config-map:cilium-config,cilium-node-config'}"}, "works works", ""},
		"encrypted kind": {files{"values.yaml": plain, "a.yaml": "{kind: " + encrypted + ", spec: {endpointSelector: {}}}"}, undecided, "kind is encrypted"},
		"equal names": {files{"cilium/a.yaml": release + nodeConfig("a", "debug: 'false'"), "gpu/a.yaml": nodeConfig("b", "datapath-mode: netkit")},
			"blocked differs", "netkit"},

		"pipeline": {files{"values.yaml": plain, ".github/workflows/a.yml": "run: helm upgrade cilium cilium/cilium --set encryption.enabled=true"},
			undecided, "it sets encryption.enabled"},
		"script for an umbrella chart": {files{"Chart.yaml": "{name: platform, dependencies: [{name: cilium, alias: cni}]}", "values.yaml": "cni: {" + plain + "}",
			"up.sh": "helm install cilium . --set cni.encryption.enabled=true"}, undecided, "it sets encryption.enabled"},
		"Kubespray's variable":  {files{"values.yaml": plain, "group_vars/all.yml": "cilium_encryption_enabled: true"}, undecided, "cilium_encryption_enabled"},
		"a template's variable": {files{"values.yaml": plain + "\nMTU: {{ cilium_mtu }}", "group_vars/all.yml": "cilium_mtu: 1400"}, "works works", ""},
		"Helmfile's arguments": {files{"helmfile.yaml": "{helmDefaults: {args: [--set, a=b]}, releases: [{chart: cilium/cilium}]}"},
			undecided, "helmDefaults.args"},
		"Helmfile's contexts": {files{"helmfile.yaml": "releases: [{chart: cilium/cilium, kubeContext: east, values: [{" + plain + "}]}, " +
			"{chart: cilium/cilium, kubeContext: west, values: [{" + netkit + "}]}]"}, "east: works works, west: blocked differs", ""},

		"missing resource":   {files{"kustomization.yaml": chart + "resources: [policies.yaml]"}, undecided, "policies.yaml, which does not exist"},
		"unrelated resource": {files{"kustomization.yaml": chart + "resources: [secret.yaml]"}, "works works", "secret.yaml, which does not exist"},
		"generator for cilium-config": {files{"kustomization.yaml": chart + "configMapGenerator: [{name: cilium-config, behavior: merge, literals: [a=b]}]"},
			undecided, "output of Cilium's chart"},

		"variables for the root": {files{"ks.yaml": fluxKustomization("path: ./, postBuild: {substituteFrom: [{kind: Secret, name: vars}]}"),
			"a.yaml": helmRelease("values: {bpf: {datapathMode: '${MODE:=veth}'}}")}, undecided, "depends on ${MODE:=veth}"},
		"post-renderer without a kind": {files{"a.yaml": helmRelease("postRenderers: [{kustomize: {patches: [{target: {name: cilium}, " +
			"patch: '[{op: add, path: /spec/template/spec/containers/0/args/-, value: x}]'}]}}]")}, undecided, "post-renderer"},

		"plugin": {files{"a.yaml": application("source: {path: net/cni, plugin: {env: [{name: ARGS, value: x}]}}"), "net/cni/kustomization.yaml": chart},
			undecided, "a plugin renders"},
		"file inside the chart": {files{"a.yaml": application("source: {" + upstream + ", helm: {valueFiles: [prod.yaml]}}"), "prod.yaml": plain},
			undecided, "inside the chart"},
		"cluster without a file": {files{
			"a.yaml": "{kind: ApplicationSet, spec: {generators: [{clusters: {}}], template: {spec: {sources: [{" + upstream +
				", helm: {ignoreMissingValueFiles: true, valueFiles: [$v/envs/common.yaml, '$v/envs/{{name}}/cni.yaml']}}]}}}}",
			"envs/common.yaml": plain + "\n" + netkit, "envs/east/cni.yaml": "bpf: {datapathMode: veth}",
		}, "east: works works, unlisted: blocked differs", ""},
	} {
		t.Run(name, func(t *testing.T) {
			r := checkTree(t, tc.files)
			expect(t, "("+verdicts(r)+") "+encoded(r), "("+tc.verdicts+")", tc.text)
		})
	}
}

func TestNamedValuesAreNotReadInPart(t *testing.T) {
	t.Chdir(t.TempDir())
	writeTree(".", files{"levels.yaml": netkit + "\ncilium: {" + plain + "}", "documents.yaml": netkit + "\n---\nbpf: {datapathMode: veth}"})
	for _, name := range []string{"levels.yaml", "documents.yaml"} {
		expect(t, name+": "+verdicts(must(Files(context.Background(), []string{name}, manifestfile.Options{}, Options{}))), undecided)
	}

	if _, err := Files(context.Background(), []string{"."}, manifestfile.Options{}, Options{Set: []string{"cilium.encryption.enabled=true"}}); err == nil {
		t.Error("--set accepts an umbrella chart's key, which has no effect")
	}
}

func TestLinksAreFollowed(t *testing.T) {
	t.Chdir(t.TempDir())
	writeTree(".", files{"my repo/values.yaml": plain, "shared/a.yaml": nodeConfig("a", "datapath-mode: netkit"), "more/a.txt": ""})
	for link, target := range (files{
		"my repo/nodes": "../shared", "my repo/up": "..", "my repo/self": "self", "shared/more": "../more", "more/shared": "../shared",
	}) {
		must(0, os.Symlink(target, link))
	}
	expect(t, verdicts(must(Files(context.Background(), []string{"my repo"}, manifestfile.Options{}, Options{}))), "blocked differs")

	must(0, os.Symlink("gone", "my repo/a.yaml"))
	r := must(Files(context.Background(), []string{"my repo"}, manifestfile.Options{}, Options{}))
	expect(t, verdicts(r)+encoded(r), undecided, "my repo/a.yaml: it links")
}

func TestValuesFromSecretsAreNotPrinted(t *testing.T) {
	r := checkTree(t, files{"a.yaml": helmRelease("valuesFrom: [{kind: Secret, name: x}, {kind: Secret, name: x, valuesKey: key, targetPath: tls.ca.key}]") +
		"{kind: Secret, metadata: {name: x}, stringData: {key: 'a,hunter2=b', values.yaml: " +
		encoded(plain+"\nazure: {clientSecret: '${PASSWORD:=hunter2}'}") + "}}"})
	expect(t, verdicts(r)+encoded(r), "works works", "!hunter2")
}
