package manifest

import (
	"bytes"

	"causeway/policy"
	"causeway/policy/manifest"
)

// ParsePolicies parses a request with network policies, Namespaces and CiliumCIDRGroups. It omits
// the keys.
func ParsePolicies(cluster, namespace string, data []byte) ([]policy.Document, error) {
	set, err := ParseRequest(bytes.NewReader(data), Options{Parts: Policies, Cluster: cluster, Namespace: namespace})
	if err != nil {
		return nil, err
	}
	return set.Policies, nil
}

func (p *parser) parsePolicy(o *Object) (policy.Document, error) {
	d, err := manifest.Read(p.Cluster, o.text())
	if err != nil || !d.IsPolicy() {
		return d, err
	}

	parsed, err := manifest.Parse(&d)
	if err != nil {
		return d, err
	}
	return d, p.checkDeniedPorts(parsed)
}
