package precheck

import (
	"strings"

	"sigs.k8s.io/yaml"
)

// Manifests returns one YAML document for each object, which must be plain data.
func Manifests[T any](objects ...T) string {
	var all strings.Builder
	for _, o := range objects {
		text, _ := yaml.Marshal(o)
		all.WriteString("---\n" + string(text))
	}
	return all.String()
}
