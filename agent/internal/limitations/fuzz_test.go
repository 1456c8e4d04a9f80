package limitations

import (
	"bytes"
	"encoding/json"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

// A limitation needs evidence, so the file must name the plugin that it is about.
func FuzzPlugin(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`{"plugins":[{"type":"ptp","ipMasq":true},{"type":"causeway-cni"}]}`,
		`{"plugins":[{"type":"aws-cni"},{"type":"portmap"}]}`,
	}, func(t *testing.T, text []byte) {
		p, isChain := parsePlugin(text)

		// This undoes escapes. Invalid JSON names nothing.
		var config any
		_ = json.Unmarshal(text, &config)
		plain, _ := json.Marshal(config)
		names := func(plugin string) bool {
			return bytes.Contains(plain, []byte(`"`+plugin+`"`)) || bytes.Contains(text, []byte(`"`+plugin+`"`))
		}

		if (isChain && !names("causeway-cni")) || (p.UsesVPC && !names("aws-cni")) ||
			(p.Masquerades && !names("ptp") && !names("bridge")) {
			t.Errorf("got %+v, with Causeway in the chain: %t", p, isChain)
		}
	})
}
