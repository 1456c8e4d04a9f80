package nodenet

import (
	"encoding/json"
	"strings"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

// FuzzRedact puts a credential into every object of a CNI configuration.
func FuzzRedact(f *testing.F) {
	const secret = "a password that no mutation finds"
	var plant func(value any)
	plant = func(value any) {
		switch v := value.(type) {
		case map[string]any:
			for _, member := range v {
				plant(member)
			}
			v["K8s_Auth_Token"] = []any{secret}
			v["endpoints"] = []any{"https://root:" + secret + "@etcd:2379"}
		case []any:
			for _, element := range v {
				plant(element)
			}
		}
	}

	fuzzdoc.Run(f, []string{`{"plugins":[{"type":"calico","policy":{"type":"k8s"}},[{"mtu":1}]]}`}, func(t *testing.T, text []byte) {
		var config any
		if json.Unmarshal(text, &config) != nil || strings.Contains(string(text), secret) {
			return
		}
		plant(config)

		redacted, err := json.Marshal(redact(config))
		if err != nil || strings.Contains(string(redacted), secret) {
			t.Errorf("the bundle gets %s, %v", redacted, err)
		}
	})
}
