package migrate

import (
	"context"
	"encoding/base64"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"causeway/k8s/manifestfile"

	"pgregory.net/rapid"
	"sigs.k8s.io/yaml"
)

// choices has values that change a verdict or a translation.
var choices = map[string][]any{
	"bpf.datapathMode":          {"veth", "netkit"},
	"bpf.masquerade":            {false, true},
	"cluster.name":              {"east", "west"},
	"clustermesh.useAPIServer":  {false, true},
	"egressGateway.enabled":     {false, true},
	"encryption.enabled":        {false, true},
	"encryption.nodeEncryption": {false, true},
	"encryption.type":           {"wireguard", "ipsec"},
	"ipam.mode":                 {"kubernetes", "eni", "multi-pool"},
	"policyEnforcementMode":     {"default", "always", "never"},
	"routingMode":               {"tunnel", "native"},
}

// A layer has values by their dotted names, and overrides the earlier layers.
type layer map[string]any

func (l layer) tree(under string) tree {
	values := tree{}
	for name, value := range l {
		put(values, under+name, value)
	}
	return values
}

func (l layer) json() string             { return encoded(l.tree("")) }
func (l layer) yaml(under string) string { return string(must(yaml.Marshal(l.tree(under)))) }

func (l layer) parameters() string {
	list := []tree{}
	for _, name := range slices.Sorted(maps.Keys(l)) {
		list = append(list, tree{"name": name, "value": fmt.Sprint(l[name])})
	}
	return encoded(list)
}

// A wrapper spreads three layers over files. The one named "main.yaml" declares the release.
type wrapper func(a, b, c layer) files

var wrappers = map[string]wrapper{
	"Flux": func(a, b, c layer) files {
		secret := base64.StdEncoding.EncodeToString([]byte(b.yaml("")))
		return files{
			"main.yaml": helmRelease("values: " + c.json() + ", valuesFrom: [{kind: ConfigMap, name: z}, {kind: Secret, name: a, valuesKey: k}]"),
			"z.yaml":    configMap("z", "values.yaml", a.yaml("")),
			"a.yaml":    "{kind: Secret, metadata: {name: a}, data: {k: " + secret + "}}",
		}
	},
	"Flux with generators and target paths": func(a, b, c layer) files {
		refs := "{kind: ConfigMap, name: z}, {kind: ConfigMap, name: z, valuesKey: b.yaml}"
		literals := ""
		for i, name := range slices.Sorted(maps.Keys(c)) {
			refs += fmt.Sprintf(", {kind: Secret, name: s, valuesKey: k%d, targetPath: %s}", i, name)
			literals += fmt.Sprintf("k%d=%v, ", i, c[name])
		}
		return files{
			"main.yaml": helmRelease("valuesFrom: [" + refs + "]"), "v/values.yaml": a.yaml(""), "v/b.yaml": b.yaml(""),
			"kustomization.yaml": "{resources: [main.yaml], configMapGenerator: [{name: z, files: [v/b.yaml, v/values.yaml]}], " +
				"secretGenerator: [{name: s, literals: [" + literals + "]}]}",
		}
	},
	"Flux with variables": func(a, b, c layer) files {
		inline := layer{}
		variables := tree{}
		for i, name := range slices.Sorted(maps.Keys(c)) {
			inline[name], variables[fmt.Sprint("V", i)] = fmt.Sprintf("${V%d:=%v}", i, choices[name][0]), fmt.Sprint(c[name])
		}
		return files{
			"main.yaml":             fluxKustomization("path: ./apps/cni, postBuild: {substituteFrom: [{kind: ConfigMap, name: vars}]}"),
			"vars.yaml":             "{kind: ConfigMap, metadata: {name: vars}, data: " + encoded(variables) + "}",
			"apps/cni/release.yaml": helmRelease("values: " + inline.json() + ", " + twoMaps),
			"apps/cni/a.yaml":       configMap("cilium-values", "values.yaml", a.yaml("")),
			"apps/cni/b.yaml":       configMap("prod", "values.yaml", b.yaml("")),
		}
	},
	"Argo CD": func(a, b, c layer) files {
		return files{
			"main.yaml": application("sources: [{ref: v}, {" + upstream + ", helm: {parameters: " + c.parameters() +
				", valueFiles: [$v/z/values.yaml, $v/a/values.yaml]}}]"),
			"z/values.yaml": a.yaml(""), "a/values.yaml": b.yaml(""),
		}
	},
	"Argo CD with an umbrella chart": func(a, b, c layer) files {
		return files{
			"main.yaml":             application("source: {path: charts/net, helm: {valueFiles: [../../a.yaml], values: " + encoded(c.yaml("cni.")) + "}}"),
			"charts/net/Chart.yaml": "{name: net, dependencies: [{name: cilium, alias: cni, version: 1.20.0}]}",
			// A chart need not have values, so nobody could miss this file.
			"charts/net/values.yaml" + essential: a.yaml("cni."), "a.yaml": b.yaml("cni."),
		}
	},
	"k3s": func(a, b, c layer) files {
		return files{
			"main.yaml": "{kind: HelmChartConfig, metadata: {name: cni}, spec: {valuesSecrets: [{name: s, keys: [k]}]}}",
			"z.yaml":    "{kind: HelmChart, metadata: {name: cni}, spec: {chart: cilium, set: " + encoded(c) + ", valuesContent: " + encoded(a.yaml("")) + "}}",
			"s.yaml":    "{kind: Secret, metadata: {name: s}, stringData: {k: " + encoded(b.yaml("")) + "}}",
		}
	},
	"kustomize": func(a, b, c layer) files {
		return files{
			"main.yaml": "helmCharts: [{name: cilium, repo: 'https://charts.example', valuesFile: z.yaml, valuesInline: " + b.json() +
				", additionalValuesFiles: [a.yaml]}]",
			"z.yaml": a.yaml(""), "a.yaml": c.yaml(""),
		}
	},
	"Helmfile": func(a, b, c layer) files {
		return files{
			"main.yaml": "{repositories: [], releases: [{chart: cilium/cilium, values: [z.yaml, " + b.json() + "], set: " + c.parameters() + "}]}",
			"z.yaml":    a.yaml(""),
		}
	},
}

// essential marks a file that is never left out.
const essential = "!"

// TestSplittingKeepsTheVerdict spreads values over layers, in which the earlier ones have
// wrong values too. With all files, the result must be that of the merged values. With a
// file missing, it may also be unknown.
func TestSplittingKeepsTheVerdict(t *testing.T) {
	for name, value := range map[string]string{"rapid.seed": "1", "rapid.checks": "300", "rapid.nofailfile": "true"} {
		if f := flag.Lookup(name); f.Value.String() == f.DefValue {
			must(0, f.Value.Set(value))
		}
	}
	result := func(r *Report) string {
		_, alongside, _ := strings.Cut(r.Alongside.Files[AlongsideValues], "---")
		_, replace, _ := strings.Cut(r.Replace.Files[ReplaceValues], "---")
		return verdicts(r) + alongside + replace
	}
	parent := t.TempDir()

	rapid.Check(t, func(t *rapid.T) {
		layers := []layer{{"MTU": 1400}, {}, {}}
		whole := layer{"MTU": 1400}
		for _, name := range slices.Sorted(maps.Keys(choices)) {
			for _, l := range layers {
				if rapid.Bool().Draw(t, "has "+name) {
					l[name] = rapid.SampledFrom(choices[name]).Draw(t, name)
					whole[name] = l[name]
				}
			}
		}
		want := result(checkText(whole.json(), egressPolicy))

		all := wrappers[rapid.SampledFrom(slices.Sorted(maps.Keys(wrappers))).Draw(t, "wrapper")](layers[0], layers[1], layers[2])
		missing := ""
		if rapid.Bool().Draw(t, "incomplete") {
			missing = rapid.SampledFrom(slices.Sorted(maps.Keys(all))).Filter(func(name string) bool {
				return name != "main.yaml" && !strings.HasSuffix(name, essential)
			}).Draw(t, "missing")
		}

		dir := must(os.MkdirTemp(parent, ""))
		writeTree(dir, files{"policy.yaml": egressPolicy})
		for name, text := range all {
			if name != missing {
				writeTree(dir, files{strings.TrimSuffix(name, essential): text})
			}
		}

		r := must(Files(context.Background(), []string{dir}, manifestfile.Options{}, Options{}))
		if got := result(r); got != want && (missing == "" || got != undecided) {
			t.Fatalf("the files %s give\n%s\n%q\nand the merged values\n%s", encoded(all), got, r.Errors, want)
		}
	})
}
