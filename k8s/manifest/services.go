package manifest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/annotations"
	"causeway/internal/yamlfile"
	"causeway/lb"
	"causeway/lb/routing"
)

// Declaration is a Service parsed from a manifest, before cluster IP allocation.
type Declaration struct {
	lb.Service
	// Families specifies the requested cluster IP families.
	Families lb.FamilyRequest
	// Warnings describe settings that are valid but have no effect.
	Warnings []string
}

// ParseServices parses a request with Services, their manual endpoints and their exports.
func ParseServices(data []byte) (*Set, error) {
	return ParseRequest(bytes.NewReader(data), Options{Parts: Services})
}

func (o *Object) name() lb.Name { return lb.Name{Namespace: o.ID.Namespace, Name: o.ID.Name} }

// addServices parses the objects of the part Services, which refer to each other.
func (p *parser) addServices() {
	exported := map[lb.Name]bool{}
	for o := range p.ofKind(KindExport) {
		if err := checkExport(o); err != nil {
			p.fail(o, err)
		}
		exported[o.name()] = true
		p.Exports = append(p.Exports, o.name())
	}

	pods := p.podTemplates()
	for o := range p.ofKind(routing.KindService) {
		d, err := parseService(o, exported[o.name()])
		if err != nil {
			p.fail(o, err)
			continue
		}

		pods.resolvePorts(&d)
		p.Services = append(p.Services, d)
	}

	if len(p.problems.Errors) == 0 { // A slice's Service may have been rejected.
		p.addSlices()
	}

	for i := range p.Services {
		s := &p.Services[i]
		slices.SortFunc(s.Slices, func(a, b lb.ManualSlice) int { return cmp.Compare(a.Name, b.Name) })
		if !s.Global && len(s.Selector)+len(s.Slices) == 0 {
			s.Warnings = append(s.Warnings, "it has no backends: add spec.selector, or an EndpointSlice to the file")
		}
	}
}

func (p *parser) ofKind(names ...string) iter.Seq[*Object] {
	return func(yield func(*Object) bool) {
		for _, o := range p.Objects {
			if slices.Contains(names, o.Kind) && !yield(o) {
				return
			}
		}
	}
}

func (p *parser) addSlices() {
	services := map[lb.Name]*lb.Service{}
	for i := range p.Services {
		services[p.Services[i].Name] = &p.Services[i].Service
	}

	for o := range p.ofKind(kindSlice, kindEndpoints) {
		parsed, err := parseSlices(o)
		for _, s := range parsed {
			s.Namespace = o.ID.Namespace
			err = cmp.Or(err, attachSlice(services, &s))
		}
		if err != nil {
			p.fail(o, err)
		}
	}
}

func parseSlices(o *Object) ([]discoveryv1.EndpointSlice, error) {
	if o.Kind == kindEndpoints {
		return parseEndpoints(o.JSON)
	}

	var s discoveryv1.EndpointSlice
	if err := yamlfile.Decode(o.JSON, &s); err != nil {
		return nil, err
	}
	return []discoveryv1.EndpointSlice{s}, nil
}

func parseService(o *Object, exported bool) (Declaration, error) {
	var service corev1.Service
	if err := yamlfile.Decode(o.JSON, &service); err != nil {
		return Declaration{}, err
	}
	service.Namespace = o.ID.Namespace

	d, err := convert(&service, exported)
	if err != nil {
		return d, err
	}

	if misplaced := lb.AmongLabels(service.Labels, d.Annotations); len(misplaced) > 0 {
		return d, misplaced[0].Err
	}
	for _, key := range slices.Sorted(maps.Keys(service.Labels)) {
		if a, known := annotations.Lookup(key); known && slices.Contains(a.On, routing.KindService) {
			d.Warnings = append(d.Warnings, key+" has no effect as a label: move it to metadata.annotations")
		}
	}
	if exported && !d.Shared {
		return d, fmt.Errorf("its annotations keep it from being shared, but it has a ServiceExport: remove that, or %s and %s",
			lb.AnnotationGlobal, lb.AnnotationShared)
	}
	return d, nil
}

// checkExport rejects what only Kubernetes clusters could use.
func checkExport(o *Object) error {
	var export struct {
		metav1.TypeMeta
		Metadata metav1.ObjectMeta `json:"metadata"`
		Spec     struct{}          `json:"spec"`
		Status   any               `json:"status"`
	}
	if err := yamlfile.Decode(o.JSON, &export); err != nil {
		return err
	}

	for _, key := range slices.Sorted(maps.Keys(o.meta.Annotations)) {
		if strings.HasPrefix(key, "causeway.io/") || strings.HasPrefix(key, "service.cilium.io/") {
			return errors.New("annotation " + key + " has no effect here without Kubernetes: put it on the Service")
		}
	}
	return nil
}
