package manifest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"causeway/identity"
	"causeway/lb"
	"causeway/policy"
)

// This file finds the numbers of named target ports in the input's workloads. Nodes prefer the
// label of each pod, and use these numbers for the pods that lack it.

// podTemplate has what a Service needs of a workload.
type podTemplate struct {
	Metadata struct {
		Labels map[string]string `json:"labels"`
	} `json:"metadata"`
	Spec struct {
		Containers     []container `json:"containers"`
		InitContainers []container `json:"initContainers,omitempty"`
	} `json:"spec"`

	of *Object
}

type container struct {
	Ports []corev1.ContainerPort `json:"ports"`
}

// podTemplates has the templates with named ports, by their namespaces and by each of their labels.
type podTemplates map[[3]string][]*podTemplate

func (p *parser) podTemplates() podTemplates {
	all := podTemplates{}
	if p.Parts&Services == 0 {
		return all
	}

	for _, t := range p.workloads() {
		o := t.of
		o.ID.Namespace = cmp.Or(o.ID.Namespace, p.Namespace, corev1.NamespaceDefault)
		for key, value := range t.Metadata.Labels {
			at := [3]string{o.ID.Namespace, key, value}
			all[at] = append(all[at], t)
		}
	}
	return all
}

func (all podTemplates) selectedBy(s *lb.Service) []*podTemplate {
	selector := labels.SelectorFromSet(s.Selector)
	for key, value := range s.Selector { // Any label narrows the search.
		return slices.DeleteFunc(slices.Clone(all[[3]string{s.Name.Namespace, key, value}]), func(t *podTemplate) bool {
			return !selector.Matches(labels.Set(t.Metadata.Labels))
		})
	}
	return nil
}

// resolvePorts gives each named port the number on which the selected workloads agree.
func (all podTemplates) resolvePorts(d *Declaration) {
	for i := range d.Ports {
		port := &d.Ports[i]
		if port.TargetName == "" || len(d.Selector) == 0 {
			continue
		}

		var numbers []int32
		for _, t := range all.selectedBy(&d.Service) {
			t.of.resolvesPort = true
			numbers = append(numbers, t.numberOf(port))
		}

		// A Job often has the application's labels, but not its ports.
		numbers = slices.Compact(slices.DeleteFunc(numbers, func(n int32) bool { return n <= 0 }))
		if len(numbers) == 1 && numbers[0] < 1<<16 {
			port.TargetPort = uint16(numbers[0])
			continue
		}
		d.Warnings = append(d.Warnings, fmt.Sprintf(
			"the input has no single number for targetPort %s: give the pods a label such as %s%[1]s=%[3]s, or apply their workload too",
			port.TargetName, identity.PortLabels, policy.PortValue(string(port.Protocol), 8080)))
	}
}

// numberOf returns 0 if the pods lack the port.
func (t *podTemplate) numberOf(port *lb.ServicePort) int32 {
	for _, c := range slices.Concat(t.Spec.Containers, t.Spec.InitContainers) {
		for _, p := range c.Ports {
			if p.Name == port.TargetName && string(cmp.Or(p.Protocol, corev1.ProtocolTCP)) == string(port.Protocol) {
				return p.ContainerPort
			}
		}
	}
	return 0
}

// checkNamedPorts rejects a rule that names a workload's port. Policies know a name only from a
// pod's label, so the rule would match nothing while the Service uses the workload's number.
func (p *parser) checkNamedPorts(parsed *policy.Policy) error {
	for _, t := range p.workloads() {
		namespace := cmp.Or(t.of.ID.Namespace, p.Namespace, corev1.NamespaceDefault)

		for _, c := range slices.Concat(t.Spec.Containers, t.Spec.InitContainers) {
			for _, port := range c.Ports {
				_, isLabeled := t.Metadata.Labels[identity.PortLabels+port.Name]
				if !isLabeled && parsed.NeedsPortName(namespace, port.Name) {
					return fmt.Errorf("it names the port %s, but without Kubernetes, policies do not know the "+
						"ports of the input's workloads: use the number %d", port.Name, port.ContainerPort)
				}
			}
		}
	}
	return nil
}

// decodeWorkloads returns the pod templates of the skipped objects.
func (p *parser) decodeWorkloads() (all []*podTemplate) {
	for _, o := range p.Skipped {
		t := &podTemplate{of: o}
		if o.Parts == 0 && json.Unmarshal(o.Pod(), t) == nil {
			all = append(all, t)
		}
	}
	return all
}

// CheckPortNames is the same check for a policy and a Service that are applied separately.
func CheckPortNames(parsed *policy.Policy, s *lb.Service) error {
	for _, port := range s.Ports {
		if port.TargetPort != 0 && parsed.NeedsPortName(s.Name.Namespace, port.TargetName) {
			return fmt.Errorf("%s names the port %s, which Service %s knows from its workload, but without Kubernetes, "+
				"policies do not: use the number %d in the policy", parsed.Ref, port.TargetName, s.Name, port.TargetPort)
		}
	}
	return nil
}

// portsOnly returns a workload as a Pod that has only its labels and ports.
func (o *Object) portsOnly() []byte {
	var t podTemplate
	_ = json.Unmarshal(o.Pod(), &t) // It has been decoded before.

	text, _ := json.Marshal(map[string]any{
		"apiVersion": "v1", "kind": "Pod", "spec": t.Spec,
		"metadata": map[string]any{"namespace": o.ID.Namespace, "labels": t.Metadata.Labels},
	})
	return text
}
