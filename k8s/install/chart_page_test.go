package install

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/common"
	chartutil "helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	"helm.sh/helm/v4/pkg/strvals"
)

var (
	helmInstall = regexp.MustCompile(
		`(?m)^helm install (\S+) (\S+) -n (\S+) --create-namespace((?:[ \\\n]+--set \S+)+)$`)
	helmSet = regexp.MustCompile(`--set '?([^'\s]+)`)
)

// Helm accepts the manual's command, and each of its values reaches an object.
func TestHelmInstallOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../../docs/use/install.md")
	if err != nil {
		t.Fatal(err)
	}
	command := helmInstall.FindStringSubmatch(string(page))
	if command == nil {
		t.Fatalf("the page has no command like %s", helmInstall)
	}
	chart, err := loader.Load("../../" + command[2])
	if err != nil {
		t.Fatal(err)
	}
	given := map[string]any{}
	sets := helmSet.FindAllStringSubmatch(command[4], -1)
	for _, set := range sets {
		if err := strvals.ParseInto(set[1], given); err != nil {
			t.Fatalf("%s: %v", set[0], err)
		}
	}
	values, err := chartutil.ToRenderValues(chart, given,
		common.ReleaseOptions{Name: command[1], Namespace: command[3]}, common.DefaultCapabilities)
	if err != nil {
		t.Fatal(err)
	}
	rendered, err := engine.Render(chart, values)
	if err != nil {
		t.Fatal(err)
	}
	objects := ""
	for name, text := range rendered {
		if strings.HasSuffix(name, ".yaml") {
			objects += text
		}
	}
	for _, set := range sets {
		_, list, _ := strings.Cut(set[1], "=")
		for value := range strings.SplitSeq(strings.Trim(list, "{}"), ",") {
			if !strings.Contains(objects, value) {
				t.Errorf("--set %s: no object has %s", set[1], value)
			}
		}
	}
}
