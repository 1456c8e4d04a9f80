package manifest

import (
	"bytes"
	"os"
	"regexp"
	"strings"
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

	policies := [][]byte{inspectedPayments(t, string(page))}
	for _, example := range examples {
		policies = append(policies, example[1])
	}
	for _, policy := range policies {
		text, _ := yaml.YAMLToJSON(policy) // Read reports what is wrong.
		d, err := Read("east", text)
		if err != nil {
			t.Fatal(err)
		}
		if p, err := Parse(&d); err != nil || len(p.Warnings) > 0 || !p.NeedsKeys() {
			t.Errorf("%s: error %v, warnings %q", d.Ref, err, p.Warnings)
		}
	}
}

// inspectedPayments edits the policy payments as the page tells its reader to.
func inspectedPayments(t *testing.T, page string) []byte {
	t.Helper()
	head := regexp.MustCompile("```yaml\n([^`]*name: payments,[^`]*)- toFQDNs:").FindStringSubmatch(page)
	lastRule := regexp.MustCompile("```yaml\n(- toFQDNs:[^`]*)").FindStringSubmatch(page)
	if head == nil || lastRule == nil {
		t.Fatal("the page lacks the policy payments, or its rule for inspection")
	}

	annotated := strings.Replace(head[1], "name: payments,",
		`name: payments, annotations: {causeway.io/tls-inspection: "true"},`, 1)
	return []byte(annotated + strings.ReplaceAll(lastRule[1], "\n", "\n  "))
}
