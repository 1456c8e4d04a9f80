package manifest

import (
	"causeway/policy"
	"causeway/policy/manifest"
)

func (p *parser) parsePolicy(o *Object) (policy.Document, error) {
	d, err := manifest.Read(p.Cluster, o.text())
	if err != nil || !d.IsPolicy() {
		return d, err
	}

	parsed, err := manifest.Parse(&d)
	if err != nil || !p.Applying {
		return d, err
	}
	return d, p.checkNamedPorts(parsed)
}
