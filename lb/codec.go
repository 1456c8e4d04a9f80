package lb

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/internal/codec"
	"causeway/internal/l4"
	"causeway/internal/validate"
)

// Limits on stored services and slices.
const (
	MaxPorts       = 64  // per service
	MaxClusterIPs  = 8   // per service
	MaxExternalIPs = 64  // per service
	MaxSelector    = 32  // labels per selector
	MaxAnnotations = 128 // per service
)

// MaxSessionAffinity is the maximum session affinity timeout in seconds: one
// day, as in Kubernetes.
const MaxSessionAffinity = 24 * 60 * 60

// storedService hides the backends of a service with access controls from any reader
// that does not know those, which would use them unchecked.
type storedService struct {
	Service
	// SharedWithControls is set instead of Shared.
	SharedWithControls bool `json:"sharedWithControls,omitempty"`
}

// EncodeService returns the stored form of s, for ServiceKey.
func EncodeService(s Service) []byte {
	stored := storedService{Service: s}
	if s.Shared && s.HasControls() {
		stored.Shared = false
		stored.SharedWithControls = true
	}
	return encode(stored)
}

// DecodeService decodes the service stored under key. It validates the result
// with [CheckService] and checks that it matches the key. Errors are
// user-facing.
func DecodeService(key string, value []byte) (Service, error) {
	s, err := decodeService(key, value)
	if err != nil {
		return Service{}, fmt.Errorf("service entry %s: %w", entryName(key, "services"), err)
	}
	return s, nil
}

func decodeService(key string, value []byte) (Service, error) {
	parts, err := splitKey(key, "services", 3)
	if err != nil {
		return Service{}, err
	}

	var stored storedService
	if err := codec.Unmarshal(value, &stored); err != nil {
		return Service{}, err
	}

	s := stored.Service
	s.Shared = s.Shared || stored.SharedWithControls
	check := CheckService
	if len(value) <= codec.MaxValue/8 { // Encoding it again turns a byte into at most six.
		check = checkServiceFields
	}

	if err := check(s); err != nil {
		return Service{}, err
	}

	if want := (Name{parts[1], parts[2]}); s.Cluster != parts[0] || s.Name != want {
		return Service{}, fmt.Errorf("the value is for %s in cluster %s, but the key is for %s in cluster %s",
			s.Name, s.Cluster, want, parts[0])
	}
	return s, nil
}

// CheckService validates a service, both before it is stored and after it is read.
func CheckService(s Service) error {
	if err := checkServiceFields(s); err != nil {
		return err
	}
	if size := len(EncodeService(s)); size > codec.MaxValue {
		return fmt.Errorf("it is %d bytes, at most %d are allowed: shorten its annotations",
			size, codec.MaxValue)
	}
	return nil
}

func checkServiceFields(s Service) error {
	if err := checkOwner(s.Cluster, s.ClusterID, s.Name); err != nil {
		return err
	}

	switch s.Affinity {
	case AffinityNone, AffinityLocal, AffinityRemote, AffinityNearest:
	default:
		return fmt.Errorf("affinity %s is not one of none, local, remote, nearest",
			validate.Quote(string(s.Affinity)))
	}
	if s.Shared && !s.Global {
		return errors.New("it is shared but not global")
	}
	if err := checkFrontends(s); err != nil {
		return err
	}
	if s.SessionAffinity > MaxSessionAffinity {
		return fmt.Errorf("session affinity of %d s, at most %d are allowed",
			s.SessionAffinity, MaxSessionAffinity)
	}
	if len(s.Selector) > MaxSelector {
		return fmt.Errorf("selector has %d labels, at most %d are allowed",
			len(s.Selector), MaxSelector)
	}
	if len(s.Annotations) > MaxAnnotations {
		return fmt.Errorf("%d annotations, at most %d are allowed",
			len(s.Annotations), MaxAnnotations)
	}

	if text, exports := s.Annotations[AnnotationExport]; exports {
		if _, err := DecodeExport(text); err != nil {
			return fmt.Errorf("annotation %s: %w", AnnotationExport, err)
		}
	}
	return checkManualSlices(s)
}

// checkFrontends validates a service's addresses and ports.
func checkFrontends(s Service) error {
	switch {
	case s.Headless && len(s.ClusterIPs) > 0:
		return fmt.Errorf("it is headless, but has %d cluster IPs", len(s.ClusterIPs))
	case !s.Headless && len(s.ClusterIPs) == 0, len(s.ClusterIPs) > MaxClusterIPs:
		return fmt.Errorf("%d cluster IPs, 1 to %d are allowed", len(s.ClusterIPs), MaxClusterIPs)
	case len(s.ExternalIPs) > MaxExternalIPs:
		return fmt.Errorf("%d external IPs, at most %d are allowed",
			len(s.ExternalIPs), MaxExternalIPs)
	}
	if err := checkAddresses("cluster IP", s.ClusterIPs); err != nil {
		return err
	}
	if err := checkAddresses("external IP", s.ExternalIPs); err != nil {
		return err
	}
	if slices.ContainsFunc(s.SourceRanges, func(r netip.Prefix) bool { return !r.IsValid() }) {
		return errors.New("a source range is not valid")
	}

	if !s.Headless || len(s.Ports) > 0 { // A headless service may have no ports.
		if err := CheckPorts(s.Ports); err != nil {
			return err
		}
	}

	for _, p := range s.Ports {
		if p.Protocol == l4.TCP && p.NodePort != 0 && p.NodePort == s.HealthCheckNodePort {
			return fmt.Errorf("node port %d of port %d/%s is also the health check node port",
				p.NodePort, p.Port, p.Protocol)
		}
	}
	return nil
}

// checkAddresses rejects duplicates and invalid service IPs. The what argument
// identifies the field in the error.
func checkAddresses(field string, ips []netip.Addr) error {
	seen := make(map[netip.Addr]bool, len(ips))
	for _, ip := range ips {
		if err := validate.Address(ip); err != nil {
			return fmt.Errorf("%s: %w", field, err)
		}
		if seen[ip] {
			return fmt.Errorf("%s %s is listed twice", field, ip)
		}
		seen[ip] = true
	}
	return nil
}

// CheckPorts enforces Kubernetes' rules: ports must be named if there are
// several, names must be unique, and port and node port numbers must be unique
// per protocol. A missing target port is taken from the backends' slices.
func CheckPorts(ports []ServicePort) error {
	if len(ports) == 0 || len(ports) > MaxPorts {
		return fmt.Errorf("%d ports, 1 to %d are allowed", len(ports), MaxPorts)
	}

	type number struct {
		protocol l4.Protocol
		port     uint16
	}
	names := map[string]bool{}
	numbers := map[number]bool{}
	nodePorts := map[number]bool{}
	for _, p := range ports {
		if err := checkPort(p.Name, p.Protocol, p.Port); err != nil {
			return err
		}
		if err := errors.Join(checkAppProtocol(p), p.Controls.check(), p.ControlSettings.check()); err != nil {
			return err
		}
		if len(ports) > 1 && p.Name == "" {
			return fmt.Errorf("port %d/%s needs a name, because the service has several ports",
				p.Port, p.Protocol)
		}

		n := number{p.Protocol, p.Port}
		if names[p.Name] || numbers[n] {
			return fmt.Errorf("port %s %d/%s is declared twice",
				validate.Quote(p.Name), p.Port, p.Protocol)
		}

		names[p.Name] = true
		numbers[n] = true
		onNodes := number{p.Protocol, p.NodePort}
		if p.NodePort != 0 && nodePorts[onNodes] {
			return fmt.Errorf("node port %d/%s is declared twice", p.NodePort, p.Protocol)
		}
		nodePorts[onNodes] = true
	}
	return nil
}

func checkPort(name string, protocol l4.Protocol, port uint16) error {
	if name != "" {
		if err := validate.Name("port name", name); err != nil {
			return err
		}
	}
	if protocol != l4.TCP && protocol != l4.UDP {
		return fmt.Errorf("protocol %s is not one of TCP, UDP", validate.Quote(string(protocol)))
	}
	if port == 0 {
		return fmt.Errorf("port %s has no number", validate.Quote(name))
	}
	return nil
}

func checkOwner(cluster string, id uint8, service Name) error {
	if err := validate.Name("cluster", cluster); err != nil {
		return err
	}
	if id == 0 {
		return errors.New("cluster ID is missing")
	}
	if err := validate.Name("service's namespace", service.Namespace); err != nil {
		return err
	}
	return validate.Name("service's name", service.Name)
}

// EncodeSlice returns the value to store under s.Key. Cluster-owned slices are
// compressed, which shrinks a full one from 10 KB of JSON to about 2 KB.
func EncodeSlice(s Slice) []byte {
	if s.OfCluster() {
		return codec.Compress(encode(s))
	}
	return encode(s)
}

// DecodeSlice decodes the slice stored under key. It checks that the result is
// complete, is within the limits and matches the key. Errors are user-facing.
func DecodeSlice(key string, value []byte) (Slice, error) { return DecodeSliceInto(key, value, nil) }

// DecodeSliceInto is [DecodeSlice] with a buffer, which the result's Backends
// may use.
func DecodeSliceInto(key string, value []byte, buffer []SliceBackend) (Slice, error) {
	s, err := decodeSlice(key, value, buffer)
	if err != nil {
		return Slice{}, fmt.Errorf("slice entry %s: %w", entryName(key, "slices"), err)
	}
	return s, nil
}

func decodeSlice(key string, value []byte, backends []SliceBackend) (Slice, error) {
	parts, err := splitKey(key, "slices", 4)
	if err != nil {
		return Slice{}, err
	}

	s, err := unmarshalSlice(value, backends)
	if err != nil {
		return Slice{}, err
	}
	if err := CheckSlice(s); err != nil {
		return Slice{}, err
	}

	if s.Key() != key {
		return Slice{}, fmt.Errorf(
			"the value is for slice %s of %s in cluster %s, but the key is for %s of %s/%s in cluster %s",
			s.Slice, s.Service, s.Cluster, parts[3], parts[1], parts[2], parts[0])
	}
	return s, nil
}

// CheckSlice validates a slice in isolation, both before it is stored and after
// it is read.
func CheckSlice(s Slice) error {
	if err := checkOwner(s.Cluster, s.ClusterID, s.Service); err != nil {
		return err
	}
	if err := checkSliceName(s); err != nil {
		return err
	}
	if s.Incarnation == 0 {
		return errors.New("incarnation is missing")
	}
	if err := checkBackendPorts(s.Ports); err != nil {
		return err
	}
	return checkBackends(s)
}

func checkSliceName(s Slice) error {
	if s.OfCluster() {
		name, marked := strings.CutPrefix(s.Slice, clusterSliceMark)
		if !marked || !validate.IsSubdomain(name) {
			return fmt.Errorf("the name %s of a slice without a node must be \"_\" followed by a DNS subdomain "+
				"(1 to 253 of a-z, 0-9, \"-\" and \".\")",
				validate.Quote(s.Slice))
		}
		return nil
	}

	if err := validate.Name("node", s.Node); err != nil {
		return err
	}
	if _, ok := sliceIndex(s.Node, s.Slice); !ok {
		return fmt.Errorf("slice name %s is neither %s nor %s.NUMBER",
			validate.Quote(s.Slice), s.Node, s.Node)
	}
	return nil
}

func checkBackendPorts(ports []BackendPort) error {
	if len(ports) > MaxPorts { // A headless service may have none.
		return fmt.Errorf("%d ports, at most %d are allowed", len(ports), MaxPorts)
	}

	names := map[string]bool{}
	for _, p := range ports {
		if err := checkPort(p.Name, p.Protocol, p.Port); err != nil {
			return err
		}
		if names[p.Name] {
			return fmt.Errorf("port %s is declared twice", validate.Quote(p.Name))
		}
		names[p.Name] = true
	}
	return nil
}

func checkBackends(s Slice) error {
	if len(s.Backends) == 0 || len(s.Backends) > MaxSliceBackends {
		return fmt.Errorf("%d backends, 1 to %d are allowed", len(s.Backends), MaxSliceBackends)
	}

	var highest netip.Addr
	for i, b := range s.Backends {
		if err := validate.Address(b.Address); err != nil {
			return fmt.Errorf("backend: %w", err)
		}
		// Writers sort the backends, so the search rarely runs.
		if highest.Less(b.Address) {
			highest = b.Address
		} else if slices.ContainsFunc(s.Backends[:i], func(o SliceBackend) bool { return o.Address == b.Address }) {
			return fmt.Errorf("backend %s is listed twice", b.Address)
		}
		if err := checkBackend(s, b); err != nil {
			return fmt.Errorf("backend %s: %w", b.Address, err)
		}
	}
	return nil
}

func checkBackend(s Slice, b SliceBackend) error {
	if b.Endpoint != "" {
		if err := validate.Endpoint(b.Endpoint); err != nil {
			return err
		}
	}
	if b.Hostname != "" {
		if err := validate.Name("hostname", b.Hostname); err != nil {
			return err
		}
	}

	switch {
	case b.Node == "" || b.Node == s.Node:
		return nil
	case !s.OfCluster():
		return fmt.Errorf("it claims to be on node %s, but the slice belongs to node %s",
			validate.Quote(b.Node), s.Node)
	}
	return validate.Name("node", b.Node)
}

// entryName returns key without its common prefix, for use in errors.
func entryName(key, kind string) string {
	rest, found := strings.CutPrefix(key, keyPrefix+kind+"/")
	if !found || len(rest) > 200 {
		return validate.Quote(key)
	}
	return rest
}

// encode marshals rows of strings, numbers and addresses, which cannot fail.
func encode(row any) []byte {
	value, err := json.Marshal(row)
	if err != nil {
		panic(fmt.Sprintf("lb: %T does not marshal: %v", row, err))
	}
	return value
}
