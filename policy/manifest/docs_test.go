package manifest

import (
	"bytes"
	"os"
	"regexp"
	"testing"

	"sigs.k8s.io/yaml"
)

// The examples after this heading inspect TLS, and not all of them are policies.
const inspectionHeading = "\n## TLS inspection\n"

func TestDocumentedExamples(t *testing.T) {
	page, err := os.ReadFile("../../docs/use/policy.md")
	before, _, _ := bytes.Cut(page, []byte(inspectionHeading))
	examples := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllSubmatch(before, -1)
	if len(examples) == 0 {
		t.Fatal("no examples: ", err)
	}
	for _, example := range examples {
		text, err := yaml.YAMLToJSON(example[1])
		if err != nil {
			t.Fatal(err)
		}
		d, err := Read("east", text)
		if err != nil {
			t.Fatal(err)
		}
		if p, err := Parse(&d); err != nil || len(p.Warnings) > 0 {
			t.Errorf("%s: error %v, warnings %q", d.Ref, err, p.Warnings)
		}
	}
}

func TestDocumentedInspections(t *testing.T) {
	page, err := os.ReadFile("../../docs/use/policy.md")
	_, after, _ := bytes.Cut(page, []byte(inspectionHeading))
	examples := regexp.MustCompile("(?s)```yaml\n(apiVersion: cilium.io.*?)```").FindAllSubmatch(after, -1)
	if len(examples) == 0 {
		t.Fatal("no examples: ", err)
	}
	for _, example := range examples {
		text, _ := yaml.YAMLToJSON(example[1]) // Read reports what is wrong.
		d, err := Read("east", text)
		if err != nil {
			t.Fatal(err)
		}
		if p, err := Parse(&d); err != nil || len(p.Warnings) > 0 || !p.NeedsKeys() {
			t.Errorf("%s: error %v, warnings %q", d.Ref, err, p.Warnings)
		}
	}
}
