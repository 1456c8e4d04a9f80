package installcmd

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/install/progress"
)

func reportExample(report func(progress.Step), flush func()) {
	for i := range 70 {
		report(progress.Step{Object: fmt.Sprint("Role r", i), Did: progress.Created})
	}
	report(progress.Step{Object: "ConfigMap a", Did: progress.Configured})
	report(progress.Step{Object: "ConfigMap b", Did: progress.Unchanged})
	for _, text := range []string{"0 of 3", "1 of 3", "1 of 3: node2 cannot pull the image", "2 of 3"} {
		report(progress.Step{Object: "DaemonSet d", Did: progress.Waiting, Text: text})
	}
	report(progress.Step{Object: "DaemonSet d", Did: progress.Ready})
	for i := range 9 {
		report(progress.Step{Object: fmt.Sprint("CustomResourceDefinition c", i), Did: progress.Left, Text: "--purge deletes it"})
	}
	report(progress.LeftWithWarning("node n", "it is down"))
	flush()
}

func TestStagesFoldObjects(t *testing.T) {
	var out bytes.Buffer
	reportExample(installer{&clitest.NewEnv(&out, &out, nil).Console}.reportStages(render.FormatTable, false))

	const want = `created     70 objects
configured  ConfigMap a
unchanged   1 object
waiting     DaemonSet d  0 of 3
waiting     DaemonSet d  1 of 3: node2 cannot pull the image
waiting     DaemonSet d  2 of 3
ready       DaemonSet d
left        node n  warning: it is down
left        9 CustomResourceDefinitions  each: --purge deletes it
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &out, want)
	}
}

func TestJSONAndDryRunListEachObject(t *testing.T) {
	for format, dry := range map[render.Format]bool{render.FormatJSON: false, render.FormatTable: true} {
		var out bytes.Buffer
		reportExample(installer{&clitest.NewEnv(&out, &out, nil).Console}.reportStages(format, dry))
		if n := strings.Count(out.String(), "Role r"); n != 70 {
			t.Errorf("%s lists %d objects:\n%s", format, n, &out)
		}
	}
}

func TestHookPrintsOneLine(t *testing.T) {
	var out bytes.Buffer
	reportExample(installer{&clitest.NewEnv(&out, &out, nil).Console}.reportInOneLine())
	if got := out.String(); strings.Count(got, "\n") != 1 || !strings.HasPrefix(got, "WARNING: node n (it is down). created 70 objects. ") {
		t.Errorf("got %q", got)
	}
}
