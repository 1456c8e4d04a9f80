package lb

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"causeway/internal/codec"
	"causeway/internal/l4"
	"causeway/internal/validate"
)

// Annotations reserved for agents, which set them on derived Services.
// AnnotationImport names the multi-cluster service and its ServiceImport in the
// same namespace. AnnotationExport holds an [Export] if the cluster exports it.
const (
	AnnotationImport = "causeway.io/import"
	AnnotationExport = "causeway.io/export"
)

// SCTP ports are published to other clusters, but are not load-balanced and
// appear in no table.
const SCTP l4.Protocol = "SCTP"

// Limits on an Export.
const (
	maxExported   = 64       // labels and annotations, each
	maxExportSize = 16 << 10 // total bytes; it is part of a stored value
)

// Export describes a Service that a cluster exports (MCS-API,
// https://github.com/kubernetes/enhancements/tree/master/keps/sig-multicluster/1645-multi-cluster-services-api).
//
// It must have Ports unless the Service is headless.
type Export struct {
	// Since is the creation time of the ServiceExport, in Unix seconds.
	Since    int64        `json:"since"`
	Headless bool         `json:"headless,omitempty"`
	Ports    []ExportPort `json:"ports,omitempty"`
	// SessionAffinity is in seconds; 0 is none.
	SessionAffinity uint32 `json:"sessionAffinity,omitempty"`
	// Families lists IPv4, IPv6 or both, in the Service's order.
	Families []string `json:"families,omitempty"`
	// InternalTrafficPolicy (Cluster or Local) and TrafficDistribution are copied
	// from the Service, and may be empty.
	InternalTrafficPolicy string            `json:"internalTrafficPolicy,omitempty"`
	TrafficDistribution   string            `json:"trafficDistribution,omitempty"`
	Labels                map[string]string `json:"labels,omitempty"`
	Annotations           map[string]string `json:"annotations,omitempty"`
}

// ExportPort is a port of an exported Service.
type ExportPort struct {
	Name        string      `json:"name,omitempty"`
	Protocol    l4.Protocol `json:"protocol"`
	Port        uint16      `json:"port"`
	AppProtocol string      `json:"appProtocol,omitempty"`
}

func (p ExportPort) String() string {
	if p.Name == "" {
		return fmt.Sprintf("%d/%s", p.Port, p.Protocol)
	}
	return fmt.Sprintf("%s %d/%s", p.Name, p.Port, p.Protocol)
}

// DerivedName returns the name of the Service through which clients reach a
// multi-cluster service. It is the same in every cluster, and is a DNS label
// unlikely to collide with a user's.
func DerivedName(service Name) Name {
	sum := sha256.Sum256([]byte(service.String()))
	return Name{service.Namespace, "derived-" + hex.EncodeToString(sum[:8])}
}

// DerivedOf returns the multi-cluster service that s is derived from, if any.
func (s *Service) DerivedOf() (Name, bool) {
	name := Name{s.Name.Namespace, s.Annotations[AnnotationImport]}
	return name, name.Name != "" && DerivedName(name) == s.Name
}

// Export returns the export recorded on a derived Service, or false if its
// cluster does not export the service.
func (s *Service) Export() (Export, bool) {
	text, exported := s.Annotations[AnnotationExport]
	if _, derived := s.DerivedOf(); !derived || !exported {
		return Export{}, false
	}
	e, err := DecodeExport(text)
	return e, err == nil
}

// EncodeExport returns the value of AnnotationExport.
func EncodeExport(e Export) string { return string(encode(e)) }

// DecodeExport decodes and validates the value of [AnnotationExport].
func DecodeExport(text string) (Export, error) {
	var e Export
	if err := codec.Unmarshal([]byte(text), &e); err != nil {
		return Export{}, err
	}
	return e, e.Check()
}

// Check validates e, both before it is written and after it is read.
func (e *Export) Check() error {
	if err := checkExportPorts(e.Ports); err != nil {
		return err
	}

	switch {
	case len(e.Ports) == 0 && !e.Headless:
		return errors.New("it has no ports")
	case e.SessionAffinity > MaxSessionAffinity:
		return fmt.Errorf("session affinity of %d s, at most %d are allowed",
			e.SessionAffinity, MaxSessionAffinity)
	case !slices.Contains([]string{"", "Cluster", "Local"}, e.InternalTrafficPolicy):
		return fmt.Errorf("internal traffic policy %s is not Cluster or Local",
			validate.Quote(e.InternalTrafficPolicy))
	case e.TrafficDistribution != "" && !validate.LabelName().MatchString(e.TrafficDistribution):
		return fmt.Errorf("traffic distribution %s is invalid",
			validate.Quote(e.TrafficDistribution))
	case len(e.Families) > 2 || (len(e.Families) == 2 && e.Families[0] == e.Families[1]):
		return fmt.Errorf("it must have one or two IP families, not %.80q", e.Families)
	case slices.ContainsFunc(e.Families, func(f string) bool { return f != IPv4.String() && f != IPv6.String() }):
		return fmt.Errorf("its families %.80q are not all IPv4 or IPv6", e.Families)
	}
	return e.checkMetadata()
}

func checkExportPorts(ports []ExportPort) error {
	if len(ports) > MaxPorts {
		return fmt.Errorf("%d ports, at most %d are allowed", len(ports), MaxPorts)
	}

	for i, p := range ports {
		protocol := p.Protocol
		if protocol == SCTP {
			protocol = l4.TCP
		}
		if err := checkPort(p.Name, protocol, p.Port); err != nil {
			return err
		}
		if len(p.AppProtocol) > MaxAppProtocol {
			return fmt.Errorf("port %s: appProtocol has %d bytes, at most %d are allowed",
				p, len(p.AppProtocol), MaxAppProtocol)
		}
		if slices.ContainsFunc(ports[:i], p.clashes) {
			return fmt.Errorf("port %s has the same name or number as another port", p)
		}
	}
	return nil
}

// clashes reports whether p and q cannot be ports of the same Service.
func (p ExportPort) clashes(q ExportPort) bool {
	return p.Name == q.Name || p.Name == "" || q.Name == "" || (p.Port == q.Port && p.Protocol == q.Protocol)
}

func (e *Export) checkMetadata() error {
	if len(e.Labels) > maxExported || len(e.Annotations) > maxExported {
		return fmt.Errorf("%d labels and %d annotations are exported, at most %d of each are allowed",
			len(e.Labels), len(e.Annotations), maxExported)
	}

	for key, value := range e.Labels {
		if !validate.IsMetadataKey(key) || (value != "" && !validate.LabelName().MatchString(value)) {
			return fmt.Errorf("exported label %s: %s is not a valid Kubernetes label",
				validate.Quote(key), validate.Quote(value))
		}
	}

	for key := range e.Annotations {
		if !validate.IsMetadataKey(key) {
			return fmt.Errorf("exported annotation %s is not a valid Kubernetes annotation",
				validate.Quote(key))
		}
	}

	if size := len(encode(e)); size > maxExportSize {
		return fmt.Errorf("it is %d bytes, at most %d are allowed: export fewer or shorter labels and annotations",
			size, maxExportSize)
	}
	return nil
}
