package manifest

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/policy"
	"causeway/policy/manifest"
)

// ParsePolicies parses network policies, Namespaces and CiliumCIDRGroups. Like
// ParseServices, it rejects the whole file if any part is unsupported. namespace
// acts like kubectl's --namespace and may be empty.
func ParsePolicies(cluster, namespace string, data []byte) (all []policy.Document, err error) {
	texts, err := split(data)
	if err != nil {
		return nil, err
	}
	seen := map[policy.Ref]bool{}
	for i, text := range texts {
		var l list
		if json.Unmarshal(text, &l) != nil || !strings.HasSuffix(l.Kind, "List") {
			l.Items = []json.RawMessage{text}
		}
		for _, item := range l.Items {
			d, err := parsePolicy(cluster, namespace, item)
			if err != nil {
				return nil, fmt.Errorf("document %d: %w", i+1, err)
			}
			if seen[d.Ref] {
				return nil, fmt.Errorf("the file has %s twice", d.Ref)
			}
			all = append(all, d)
			seen[d.Ref] = true
		}
	}
	if len(all) == 0 {
		return nil, errors.New("the file has no policy")
	}
	return all, nil
}

func parsePolicy(cluster, namespace string, text []byte) (policy.Document, error) {
	d, err := manifest.Read(cluster, text)
	if err != nil {
		return d, err
	}
	if len(validation.IsDNS1123Subdomain(d.Name)) > 0 {
		return d, fmt.Errorf(`metadata.name %.80q: want lower-case letters, digits, "-" and "."`, d.Name)
	}
	if slices.ContainsFunc(manifest.Types, func(t manifest.Type) bool { return t.Kind == d.Kind && t.Namespaced }) {
		d.Namespace = cmp.Or(d.Namespace, namespace, "default")
		if len(validation.IsDNS1123Label(d.Namespace)) > 0 {
			return d, fmt.Errorf(`metadata.namespace %.80q: want lower-case letters, digits and "-"`, d.Namespace)
		}
		if namespace != "" && d.Namespace != namespace {
			return d, fmt.Errorf("%s is not in namespace %.80q: omit --namespace", d.Ref, namespace)
		}
	}
	if d.IsPolicy() {
		if _, err := manifest.Parse(&d); err != nil {
			return d, fmt.Errorf("%s: %w", d.Ref, err)
		}
	}
	return d, nil
}
