package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"

	"causeway/testbed/saveddata"
)

const manualValues = `clusterName: east
image: registry.example.com/causeway/clustermesh:v1
podCIDRs: [10.244.0.0/16]
serviceCIDRs: [10.96.0.0/12]
apiServer: {host: 192.0.2.1}
`

// chartExamples has the values that the chart requires, those of the manual's pages
// install-kubernetes.md and gitops.md, and some that add the optional objects.
var chartExamples = map[string]string{
	"default": "clusterName: east\napiServer: {host: 192.0.2.1}\n",
	"manual":  manualValues,
	"gitops":  manualValues + "createNamespace: true\netcd: {nodes: [node1, node2, node3]}\n",
	"features": manualValues + `mode: chained
gateway: {enabled: true}
addressPool: [192.0.2.64/28]
workloadIdentity: {enabled: true}
tlsInspection: {enabled: true}
clustersetDNS: {enabled: true}
globalDNS: {zones: [global.example.com]}
transit: {service: LoadBalancer}
ui: {enabled: true}
hubble: {service: true}
metrics: {podMonitor: true, rules: true}
`,
}

// saveChart saves each example's values and objects. The CRDs are large and do not
// depend on these values, so they are saved once.
func saveChart(chart, out string) error {
	if err := os.RemoveAll(out); err != nil {
		return err
	}

	for name, values := range chartExamples {
		objects, err := saveddata.RenderChart(chart, []byte(values))
		if err != nil {
			return fmt.Errorf("render %s with the values %q: %w", chart, name, err)
		}
		if name != "default" {
			maps.DeleteFunc(objects, saveddata.IsCRD)
		}

		text, err := objects.YAML()
		if err != nil {
			return err
		}
		if err := writeFile(filepath.Join(out, name+".yaml"), text); err != nil {
			return err
		}
		if err := writeFile(filepath.Join(out, name+".values"), []byte(values)); err != nil {
			return err
		}
	}
	return nil
}
