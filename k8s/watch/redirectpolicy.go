package watch

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/validate"
	"causeway/k8s/internal/fields"
	"causeway/lb"
)

// redirectSpec is the spec of a CiliumLocalRedirectPolicy.
type redirectSpec struct {
	Frontend struct {
		Address *struct {
			IP      string         `json:"ip"`
			ToPorts []redirectPort `json:"toPorts"`
		} `json:"addressMatcher"`
		Service *struct {
			Name      string         `json:"serviceName"`
			Namespace string         `json:"namespace"`
			ToPorts   []redirectPort `json:"toPorts"`
		} `json:"serviceMatcher"`
	} `json:"redirectFrontend"`
	Backend struct {
		Selector metav1.LabelSelector `json:"localEndpointSelector"`
		ToPorts  []redirectPort       `json:"toPorts"`
	} `json:"redirectBackend"`
	SkipFromBackend bool   `json:"skipRedirectFromBackend"`
	Description     string `json:"description"`
}

type redirectPort struct {
	Port     string          `json:"port"`
	Protocol corev1.Protocol `json:"protocol"`
	Name     string          `json:"name"`
}

// redirectPolicy is a parsed policy, which lacks its backends.
type redirectPolicy struct {
	lb.LocalRedirect
	selector labels.Selector
}

// parseRedirectPolicy returns a policy whose Invalid field has any error.
func parseRedirectPolicy(o *unstructured.Unstructured) redirectPolicy {
	p := redirectPolicy{selector: labels.Nothing(),
		Policy: lb.Name{Namespace: o.GetNamespace(), Name: o.GetName()}}
	var spec redirectSpec
	fields, _, err := unstructured.NestedMap(o.Object, "spec")
	if err == nil {
		err = runtime.DefaultUnstructuredConverter.FromUnstructuredWithValidation(fields, &spec, true)
	}
	if err == nil {
		err = cmp.Or(p.readFrontend(&spec), p.readBackend(&spec))
	}
	if err != nil {
		p.Address, p.Invalid = netip.Addr{}, err.Error()
	}
	return p
}

func (p *redirectPolicy) readFrontend(spec *redirectSpec) (err error) {
	address := spec.Frontend.Address
	service := spec.Frontend.Service
	switch {
	case (address == nil) == (service == nil):
		return errors.New("redirectFrontend needs exactly one of addressMatcher and serviceMatcher")
	case service != nil && service.Name == "":
		return errors.New("serviceMatcher.serviceName is missing")
	case service != nil && cmp.Or(service.Namespace, p.Policy.Namespace) != p.Policy.Namespace:
		return fmt.Errorf("serviceMatcher.namespace is %.80q: create the policy in that namespace", service.Namespace)
	case service != nil:
		p.Service = service.Name
		p.Ports, err = redirectPorts("serviceMatcher", service.ToPorts)
		return err
	case len(address.ToPorts) == 0:
		return errors.New("addressMatcher.toPorts is empty")
	}
	if p.Address, err = netip.ParseAddr(strings.TrimSpace(address.IP)); err != nil {
		return fmt.Errorf("addressMatcher.ip %.80q is not an IP address", address.IP)
	}
	// Link-local addresses are the usual ones: a DNS cache's, or a metadata service's.
	if err := validate.Address(p.Address); err != nil && !(p.Address.Is4() && p.Address.IsLinkLocalUnicast()) {
		return fmt.Errorf("addressMatcher.ip: %w", err)
	}
	p.Ports, err = redirectPorts("addressMatcher", address.ToPorts)
	return err
}

func (p *redirectPolicy) readBackend(spec *redirectSpec) (err error) {
	p.ExemptsBackends = spec.SkipFromBackend
	selector := withoutLabelSources(spec.Backend.Selector)
	parsed, err := metav1.LabelSelectorAsSelector(&selector)
	if err != nil {
		return fmt.Errorf("redirectBackend.localEndpointSelector: %w", err)
	}
	p.selector = parsed
	p.BackendPorts, err = redirectPorts("redirectBackend", spec.Backend.ToPorts)
	return err
}

// withoutLabelSources removes the prefixes with which Cilium names a label's source.
func withoutLabelSources(s metav1.LabelSelector) (plain metav1.LabelSelector) {
	trim := func(key string) string { return strings.TrimPrefix(strings.TrimPrefix(key, "k8s:"), "any:") }
	plain.MatchLabels = map[string]string{}
	for key, value := range s.MatchLabels {
		plain.MatchLabels[trim(key)] = value
	}
	for _, r := range s.MatchExpressions {
		r.Key = trim(r.Key)
		plain.MatchExpressions = append(plain.MatchExpressions, r)
	}
	return plain
}

func redirectPorts(field string, written []redirectPort) (ports []lb.BackendPort, err error) {
	for i, p := range written {
		number, err := strconv.ParseUint(p.Port, 10, 16)
		if err != nil || number == 0 {
			return nil, fmt.Errorf("%s.toPorts[%d].port %.80q is not from 1 to 65535", field, i, p.Port)
		}
		protocol, err := fields.Protocol(p.Protocol)
		if err != nil {
			return nil, fmt.Errorf("%s.toPorts[%d]: %w", field, i, err)
		}
		ports = append(ports, lb.BackendPort{Name: p.Name, Protocol: protocol, Port: uint16(number)})
	}
	return ports, nil
}

// withBackends returns the redirect to those of a node's pods that the policy selects.
func (p *redirectPolicy) withBackends(pods []*corev1.Pod) lb.LocalRedirect {
	r := p.LocalRedirect
	for _, pod := range pods {
		if pod.Namespace != p.Policy.Namespace || !isServing(pod) || !p.selector.Matches(labels.Set(pod.Labels)) {
			continue
		}
		for _, ip := range pod.Status.PodIPs {
			if a, err := netip.ParseAddr(ip.IP); err == nil {
				r.Backends = append(r.Backends, a.Unmap())
			}
		}
	}
	slices.SortFunc(r.Backends, netip.Addr.Compare)
	r.Backends = slices.Compact(r.Backends) // Pods on the host network share their addresses.
	return r
}

// isServing reports whether a pod is ready and not terminating.
func isServing(pod *corev1.Pod) bool {
	return pod.DeletionTimestamp == nil && slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}
