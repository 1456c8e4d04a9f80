package policy

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
)

// Kinds of documents.
const (
	KindNetworkPolicy        = "NetworkPolicy"
	KindClusterNetworkPolicy = "ClusterNetworkPolicy"
	KindCilium               = "CiliumNetworkPolicy"
	KindCiliumClusterwide    = "CiliumClusterwideNetworkPolicy"

	KindCIDRGroup = "CiliumCIDRGroup"
	KindNamespace = "Namespace"
	KindNode      = "Node"
	KindService   = "Service"
	// KindConsent accepts the shared policies of the cluster that it is named after.
	KindConsent = "Consent"
)

// Annotations of policies.
const (
	AuditAnnotation = "causeway.io/audit"
	ShareAnnotation = "causeway.io/share"
	// InspectAnnotation has the node issue the certificates for TLS inspection.
	InspectAnnotation = "causeway.io/tls-inspection"
	// GatewaysAnnotation extends toFQDNs rules to the Gateways that serve their names.
	GatewaysAnnotation = "causeway.io/fqdn-gateways"
)

// Ref names a document in the mesh.
type Ref struct {
	Cluster   string `json:"cluster"`
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
}

// IsPolicy reports whether r names a policy rather than a supporting object.
func (r Ref) IsPolicy() bool { return strings.HasSuffix(r.Kind, KindNetworkPolicy) || r.OfPlugin() }

// Key returns an identifier that is unique in the mesh.
func (r Ref) Key() string { return r.Cluster + "/" + r.Path() }

// Path returns an identifier that is unique in the document's cluster.
func (r Ref) Path() string { return r.Kind + "/" + r.Namespace + "/" + r.Name }

func (r Ref) String() string { return r.Kind + " " + strings.TrimPrefix(r.Namespace+"/"+r.Name, "/") }

// Document is an unparsed policy, or the fields of another object that policies
// depend on. It is both a table row and the stored format.
type Document struct {
	Ref
	// Body has a policy's "spec" or "specs", and the next four fields its
	// annotations.
	Body     json.RawMessage `json:"body,omitempty"`
	Audit    string          `json:"audit,omitempty"`
	Share    string          `json:"share,omitempty"`
	Inspect  string          `json:"inspect,omitempty"`
	Gateways string          `json:"gateways,omitempty"`
	// MistypedShare is the name of an annotation that was probably meant to share it.
	MistypedShare string `json:"mistypedShare,omitempty"`

	Labels map[string]string `json:"labels,omitempty"`
	// Addresses of a node or a group, and of a Service that has no Selector.
	Addresses []netip.Prefix    `json:"addresses,omitempty"`
	Selector  map[string]string `json:"selector,omitempty"`
	// Local marks a Namespace that is kept out of the mesh.
	Local bool `json:"local,omitempty"`
	// Incomplete marks a group with invalid entries, which Addresses lacks.
	Incomplete bool `json:"incomplete,omitempty"`
}

// SharedWith reports whether the policy is shared with a cluster.
func (d *Document) SharedWith(cluster string) bool {
	names := strings.Split(strings.ReplaceAll(d.Share, " ", ""), ",")
	return slices.Contains(names, cluster) || slices.Contains(names, "*")
}

// Exported reports whether the document is published to other clusters.
func (d *Document) Exported() bool {
	return (d.Kind == KindNamespace && !d.Local) || (d.IsPolicy() && d.Share != "")
}

// Encode returns the stored form.
func (d *Document) Encode() []byte { return marshal(d) }

// Version returns a hash of the document's content.
func (d *Document) Version() ID { return hash(d.Encode()) }

// ExportPrefix returns the etcd key prefix of a cluster's exported documents.
func ExportPrefix(cluster string) string { return identity.IdentitiesPrefix(cluster) + "policy/" }

// DecodeDocument parses a stored document and checks that it belongs to the
// given cluster and path.
func DecodeDocument(cluster, path string, value []byte) (d Document, err error) {
	if err := json.Unmarshal(value, &d); err != nil {
		return d, fmt.Errorf("policy entry %.200q: %w", path, err)
	}
	if d.Cluster != cluster || d.Path() != path || strings.Count(path, "/") != 2 {
		return d, fmt.Errorf("policy entry %.200q of cluster %s contains the value for %.200q", path, cluster, d.Key())
	}
	return d, nil
}

// ID is a content hash. A restarted agent therefore computes the same IDs as
// its predecessor, whose rules are still in the kernel.
type ID uint64

func hash(content []byte) ID {
	sum := sha256.Sum256(content)
	return ID(binary.BigEndian.Uint64(sum[:]))
}

// marshal encodes this package's types, for which encoding cannot fail.
func marshal(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("policy: %T does not marshal: %v", v, err))
	}
	return text
}
