package policy

import "slices"

// NeedsPortName reports whether the policy would not work as written if the pods of a namespace
// had a port whose name it cannot see. An egress rule that allows a name is exempt: it may be
// meant for another cluster's pods, and allows nothing otherwise.
func (p *Policy) NeedsPortName(namespace, name string) bool {
	isNamed := func(port Port) bool { return port.Name == name }
	maySelect := p.Ref.Namespace == "" || p.Ref.Namespace == namespace

	for _, spec := range p.Specs {
		for _, rule := range spec.Rules {
			concerns := rule.Action != Allow
			if rule.Direction == Ingress {
				concerns = maySelect
			}

			if concerns && name != "" && slices.ContainsFunc(rule.Ports, isNamed) {
				return true
			}
		}
	}
	return false
}
