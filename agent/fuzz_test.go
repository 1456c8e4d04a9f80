package agent

import (
	"encoding/json"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv/fuzzdoc"
)

// FuzzConfig omits the steps of LoadConfig that query the host and Kubernetes.
func FuzzConfig(f *testing.F) {
	const minimal = `
cluster: {name: east, podCIDRs: [10.1.0.0/16], serviceCIDRs: [100.64.64.0/18]}
node: {name: node1, address: 192.0.2.11, podCIDRs: [10.1.1.0/24]}
kvstore: {endpoints: ["https://192.0.2.2:2379"]}`
	load := func(text []byte) (c Config, err error) {
		if err := yaml.UnmarshalStrict(text, &c); err != nil {
			return c, err
		}
		c.setDefaults()
		return c, c.check()
	}
	c, err := load([]byte(minimal))
	if err != nil {
		f.Fatal(err)
	}
	full, _ := json.Marshal(c)
	fuzzdoc.Run(f, []string{minimal, string(full)}, func(t *testing.T, text []byte) {
		c, err := load(text)
		if err != nil {
			return
		}
		saved, _ := json.Marshal(c)
		if _, err := load(saved); err != nil || !c.Node.Address.IsValid() {
			t.Errorf("accepted as %s: %v", saved, err)
		}
	})
}
