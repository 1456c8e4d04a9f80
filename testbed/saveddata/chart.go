package saveddata

import (
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"

	"helm.sh/helm/v4/pkg/chart/common"
	chartutil "helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	"sigs.k8s.io/yaml"
)

// Objects has Kubernetes objects by "KIND NAMESPACE/NAME".
type Objects map[string]map[string]any

var documentSeparator = regexp.MustCompile(`(?m)^---$`)

// ParseObjects parses YAML documents.
func ParseObjects(text []byte) (Objects, error) {
	all := Objects{}
	for _, document := range documentSeparator.Split(string(text), -1) {
		var object map[string]any
		if err := yaml.Unmarshal([]byte(document), &object); err != nil {
			return nil, err
		}
		if object == nil {
			continue
		}

		meta, _ := object["metadata"].(map[string]any)
		namespace, _ := meta["namespace"].(string)
		all[fmt.Sprintf("%s %s/%s", object["kind"], namespace, meta["name"])] = object
	}
	return all, nil
}

// YAML returns the objects as documents, ordered by name.
func (o Objects) YAML() ([]byte, error) {
	var text []byte
	for _, name := range slices.Sorted(maps.Keys(o)) {
		document, err := yaml.Marshal(o[name])
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		text = append(text, "---\n"...)
		text = append(text, document...)
	}
	return text, nil
}

// RenderChart returns the objects that "helm template" prints for a values file.
func RenderChart(dir string, valuesFile []byte) (Objects, error) {
	chart, err := loader.Load(dir)
	if err != nil {
		return nil, err
	}
	given, err := common.ReadValues(valuesFile)
	if err != nil {
		return nil, err
	}

	release := common.ReleaseOptions{Name: "causeway", Namespace: "causeway-system", IsInstall: true}
	values, err := chartutil.ToRenderValues(chart, given, release, common.DefaultCapabilities)
	if err != nil {
		return nil, err
	}
	files, err := engine.Render(chart, values)
	if err != nil {
		return nil, err
	}

	all := Objects{}
	for name, text := range files {
		if path.Ext(name) != ".yaml" {
			continue
		}
		objects, err := ParseObjects([]byte(text))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		maps.Copy(all, objects)
	}
	return all, nil
}

// IsCRD reports whether an element of [Objects] is a CustomResourceDefinition.
func IsCRD(_ string, object map[string]any) bool {
	return object["kind"] == "CustomResourceDefinition"
}
