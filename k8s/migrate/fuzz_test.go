package migrate

import (
	"maps"
	"slices"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzFiles(f *testing.F) {
	seeds := []string{
		fixture("values.yaml") + "\n---\n" + fixture("objects.yaml"),
		`{kind: HelmRelease, metadata: {name: cilium}, spec: {chart: {spec: {version: 1.17.0}}, values: {routingMode: native}}}`,
		`{kind: Application, spec: {source: {chart: cilium, helm: {parameters: [{name: ipam.mode, value: eni}]}}}}`,
	}
	for _, name := range slices.Sorted(maps.Keys(cases)) {
		seeds = append(seeds, "ipam: {mode: kubernetes}\n---\n{"+cases[name].values+"}\n---\n"+cases[name].objects)
	}
	fuzzdoc.Run(f, seeds, func(t *testing.T, text []byte) {
		r := checkText(string(text))
		if report := encoded(r); r.Alongside == nil && r.Replace == nil && len(r.Errors) == 0 {
			t.Errorf("neither a plan nor an error: %s", report)
		}
	})
}
