package migrate

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv"
)

func ciliumModule(t *testing.T) string {
	return testenv.PinnedModule(t, "cilium", "github.com/cilium/cilium")
}

const ciliumChart = "/install/kubernetes/cilium"

func render(t *testing.T, chart, values string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), testenv.Helm(t, 3), "template", "x", chart, "--kube-version=1.34.0",
		"--namespace=kube-system", "--values=-")
	cmd.Stdin, cmd.Stderr = strings.NewReader(values), t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Errorf("Helm rejects these values: %v\n%s", err, values)
	}
	return string(out)
}

func TestEveryKeyOfCiliumHasARule(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	module := ciliumModule(t)
	matches := func(glob, pattern string) (all []string) {
		for _, name := range must(filepath.Glob(module + glob)) {
			for _, m := range regexp.MustCompile(pattern).FindAllSubmatch(must(os.ReadFile(name)), -1) {
				all = append(all, string(m[1]))
			}
		}
		if all == nil {
			t.Fatalf("nothing in %s matches %s", glob, pattern)
		}
		return all
	}
	// The templates also read values that values.yaml has only in comments.
	used := tree{}
	config := tree{}
	const configMap, value = ciliumChart + "/templates/cilium-configmap.yaml", `\.Values\.([a-zM][\w.]*\w)`
	names := slices.Concat(matches(configMap, value), matches(ciliumChart+"/templates/*/*.yaml", value))
	slices.Sort(names)
	for _, name := range names {
		put(used, name, nil)
	}
	for _, key := range matches(configMap, `(?m)^  ([a-z][a-z0-9-]+):`) {
		if !slices.Contains([]string{"name", "namespace", "config"}, key) {
			config[key] = ""
		}
	}
	defaults := string(must(os.ReadFile(module + ciliumChart + "/values.yaml")))
	input := []string{defaults, encoded(used), "{kind: ConfigMap, metadata: {name: cilium-config}, data: " + encoded(config) + "}"}
	for _, kind := range matches("/pkg/k8s/apis/cilium.io/client/crds/*/*.yaml", `(?m)^    kind: Cilium(\w+)`) {
		input = append(input, custom(kind, ""))
	}
	if r := checkText(input...); r.Unknown != nil || r.Errors != nil {
		t.Errorf("these have no rule: %q %q", r.Unknown, r.Errors)
	}
	if got, want := outcome(checkText(defaults)), outcome(checkText("image: {tag: v1.20.0}")); got != want {
		t.Errorf("the chart's defaults give\n%s\nand the rules' defaults\n%s", got, want)
	}
}

// outcome leaves out the names and places of settings.
func outcome(r *Report) string {
	r.Values = nil
	for _, p := range []*Plan{r.Alongside, r.Replace} {
		for name, text := range p.Files {
			_, p.Files[name], _ = strings.Cut(text, "---\n")
		}
	}
	for _, p := range []*Plan{r.Alongside, r.Replace} {
		for i, f := range p.Findings {
			p.Findings[i] = Finding{Verdict: f.Verdict, Message: f.Message}
		}
	}
	return string(must(yaml.Marshal(r)))
}

func TestValuesAgreeWithCiliumsManifests(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	chart := ciliumModule(t) + ciliumChart
	all := []string{fixture("values.yaml"), "ipMasqAgent: {enabled: true, config: {nonMasqueradeCIDRs: [10.9.0.0/16]}}"}
	for _, name := range []string{"defaults", "no node CIDR", "ENI", "IPsec", "netkit", "unused switches", "DSR", "audited L7"} {
		all = append(all, "{"+cases[name].values+"}")
	}
	for _, values := range all {
		if got, want := outcome(checkText(render(t, chart, values))), outcome(checkText(values, "image: {tag: v1.20.0}")); got != want {
			t.Errorf("the manifests give\n%s\nand their values\n%s", got, want)
		}
	}
}

func TestHelmAcceptsTheWrittenValues(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	reports := []*Report{checkText(fixture("values.yaml"), fixture("objects.yaml"))}
	for _, tc := range cases {
		reports = append(reports, checkCase(tc.values, tc.objects))
	}
	distinct := map[string]bool{}
	for _, r := range reports {
		distinct[r.Alongside.Files[AlongsideValues]], distinct[r.Replace.Files[ReplaceValues]] = true, true
	}
	for values := range distinct {
		expect(t, render(t, "../../deploy/helm/causeway", values), "kind: DaemonSet")
	}
}
