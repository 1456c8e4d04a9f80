// Package manifest reads Services and policies from the YAML that users apply without
// Kubernetes.
package manifest

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	strictjson "sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"causeway/lb"
)

// MaxManifest is the maximum size of a manifest file, in bytes.
const MaxManifest = 1 << 20

// ParseServices parses Services, their manual endpoints and Lists, from YAML or
// JSON. It rejects the whole file if any part is unsupported, so that no field
// is silently ignored. The error names the document, Service and field.
//
// The caller fills in Cluster and ClusterID. ClusterIPs holds only the addresses
// that the manifest requests; the cluster allocates those of any remaining IP
// families.
func ParseServices(data []byte) ([]Declaration, error) {
	if len(data) > MaxManifest {
		return nil, fmt.Errorf("the file has %d bytes, at most %d are allowed", len(data), MaxManifest)
	}
	documents, err := split(data)
	if err != nil {
		return nil, err
	}
	var m serviceManifest
	for i, document := range documents {
		if err := m.addDocument(document); err != nil {
			return nil, fmt.Errorf("document %d: %w", i+1, err)
		}
	}
	for _, s := range m.slices {
		if err := attachSlice(m.services, &s); err != nil {
			return nil, fmt.Errorf("EndpointSlice %.80q: %w", s.Name, err)
		}
	}
	if len(m.services) == 0 {
		return nil, errors.New("the file has no Service")
	}
	if err := checkUnique(m.services); err != nil {
		return nil, err
	}
	for i, s := range m.services {
		if !s.Global && len(s.Selector)+len(s.Slices) == 0 {
			m.services[i].Warnings = append(s.Warnings, "it has no backends: add spec.selector, or an EndpointSlice to the file")
		}
	}
	return m.services, nil
}

// serviceManifest holds the objects of a file.
type serviceManifest struct {
	services []Declaration
	slices   []discoveryv1.EndpointSlice
}

// Declaration is a Service parsed from a manifest, before cluster IP allocation.
type Declaration struct {
	lb.Service
	// Families specifies the requested cluster IP families.
	Families lb.FamilyRequest
	// Warnings describe annotations that are valid but have no effect.
	Warnings []string
}

// checkUnique rejects a file that declares a Service twice.
func checkUnique(services []Declaration) error {
	seen := map[lb.Name]bool{}
	for _, s := range services {
		if seen[s.Name] {
			return fmt.Errorf("the file has service %s twice", s.Name)
		}
		seen[s.Name] = true
	}
	return nil
}

// split returns the documents of a file as JSON, without empty ones.
func split(data []byte) ([][]byte, error) {
	// A byte order mark identifies UTF-16, which Windows PowerShell writes.
	data, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	if err != nil {
		return nil, fmt.Errorf("the file's encoding does not match its byte order mark: %w", err)
	}
	// YAML accepts CR alone as a line break, but the reader splits only at LF.
	data = bytes.ReplaceAll(bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n")), []byte("\r"), []byte("\n"))
	// YAML may begin with a brace too, but hardly with a quoted key.
	if rest, ok := bytes.CutPrefix(bytes.TrimSpace(data), []byte("{")); ok &&
		bytes.HasPrefix(bytes.TrimSpace(rest), []byte(`"`)) && !bytes.Contains(data, []byte("\n---")) {
		return splitJSON(data)
	}
	var documents [][]byte
	reader := utilyaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(data)))
	for {
		raw, err := reader.Read()
		if errors.Is(err, io.EOF) {
			return documents, nil
		}
		if err != nil {
			return nil, fmt.Errorf("after document %d: %w", len(documents), err)
		}
		document, err := yaml.YAMLToJSONStrict(raw)
		if err != nil {
			return nil, fmt.Errorf("document %d: %w", len(documents)+1, err)
		}
		if string(document) != "null" {
			documents = append(documents, document)
		}
	}
}

// splitJSON splits concatenated JSON objects, as written by "kubectl get -o
// json" and jq.
func splitJSON(data []byte) ([][]byte, error) {
	var documents [][]byte
	decoder := json.NewDecoder(bytes.NewReader(data))
	for {
		var document json.RawMessage
		err := decoder.Decode(&document)
		if errors.Is(err, io.EOF) {
			return documents, nil
		}
		if err != nil {
			return nil, fmt.Errorf("document %d: %w", len(documents)+1, err)
		}
		documents = append(documents, document)
	}
}

// addDocument reads one object, or a list of them.
func (m *serviceManifest) addDocument(document []byte) error {
	var kind metav1.TypeMeta
	if err := json.Unmarshal(document, &kind); err != nil {
		return fmt.Errorf("it is not a Kubernetes object: %w", err)
	}
	switch {
	case kind.Kind == "":
		return errors.New("it has no kind")
	case kind.APIVersion == "v1" && (kind.Kind == "List" || kind.Kind == "ServiceList"):
		return m.addList(document)
	}
	return m.addObject(kind, document)
}

func (m *serviceManifest) addObject(kind metav1.TypeMeta, object []byte) error {
	switch kind.APIVersion + " " + kind.Kind {
	case "v1 Service":
		s, err := parseService(object)
		m.services = append(m.services, s)
		return err
	case "v1 Endpoints":
		converted, err := parseEndpoints(object)
		m.slices = append(m.slices, converted...)
		return err
	case "discovery.k8s.io/v1 EndpointSlice":
		m.slices = append(m.slices, discoveryv1.EndpointSlice{})
		return strict(object, &m.slices[len(m.slices)-1])
	}
	return fmt.Errorf("kind %q of apiVersion %q is not supported, only Service, Endpoints and List of v1, "+
		"and EndpointSlice of discovery.k8s.io/v1 are", kind.Kind, kind.APIVersion)
}

// list is a List whose items keep their own kinds.
type list struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata"`
	Items           []json.RawMessage `json:"items"`
}

func (m *serviceManifest) addList(document []byte) error {
	var l list
	if err := strict(document, &l); err != nil {
		return err
	}
	for i, item := range l.Items {
		var kind metav1.TypeMeta
		if err := json.Unmarshal(item, &kind); err != nil {
			return fmt.Errorf("item %d is not a Kubernetes object: %w", i+1, err)
		}
		if l.Kind == "ServiceList" && kind == (metav1.TypeMeta{}) {
			kind = metav1.TypeMeta{APIVersion: "v1", Kind: "Service"}
		}
		if err := m.addObject(kind, item); err != nil {
			return fmt.Errorf("item %d: %w", i+1, err)
		}
	}
	return nil
}

func parseService(document []byte) (Declaration, error) {
	var service corev1.Service
	if err := strict(document, &service); err != nil {
		return Declaration{}, err
	}
	s, err := convert(&service)
	if err != nil {
		return Declaration{}, fmt.Errorf("service %s: %w", displayName(&service), err)
	}
	return s, nil
}

// strict decodes like the API server with strict field validation: unknown and
// duplicate fields are errors.
func strict(document []byte, v any) error {
	problems, err := strictjson.UnmarshalStrict(document, v)
	if err != nil {
		return err
	}
	return errors.Join(problems...)
}

func displayName(s *corev1.Service) string {
	name := s.Namespace + "/" + s.Name
	if len(name) > 320 {
		name = name[:320] + "…"
	}
	return strings.TrimPrefix(name, "/")
}
