package envoy_test

import (
	"encoding/json"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/lb/gateway/envoyconfig"
)

func FuzzTranslate(f *testing.F) {
	var seeds []string
	for _, c := range guardedConfigs() {
		seed, _ := json.Marshal(parse(f, c.String()))
		seeds = append(seeds, string(seed))
	}
	fuzzdoc.Run(f, seeds, func(t *testing.T, text []byte) {
		var o envoyconfig.CiliumEnvoyConfig
		if json.Unmarshal(text, &o) != nil {
			return
		}
		o.Kind = "CiliumEnvoyConfig"
		o.Namespace = "default"
		o.Name = "web"
		report, rows := translate(&o)
		if _, err := json.Marshal(rows); err != nil || (report.Verdict == envoyconfig.Works) != (len(report.Findings) == 0) {
			t.Errorf("it %s with the findings %v: %v", report.Verdict, report.Findings, err)
		}
	})
}
