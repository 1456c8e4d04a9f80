package nodecidrs

import (
	"bytes"
	"net/netip"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s"
)

// A Node has the fields of a Kubernetes Node that matter for allocation.
type Node struct {
	Name  string
	CIDRs []netip.Prefix
	// Allocator is the field manager that has set the CIDRs, if it is known.
	// Causeway's is [Name].
	Allocator string

	uid     types.UID
	created time.Time
	// unsupported nodes cannot run an agent, and get no CIDR.
	unsupported bool
}

// NodeOf converts a Node.
func NodeOf(object *corev1.Node) Node {
	n := Node{
		Name: object.Name, uid: object.UID, created: object.CreationTimestamp.Time,
		unsupported: k8s.UnsupportedNode(object) != "",
	}
	for _, text := range object.Spec.PodCIDRs {
		if cidr, err := netip.ParsePrefix(text); err == nil {
			n.CIDRs = append(n.CIDRs, cidr.Masked())
		}
	}
	for _, m := range object.ManagedFields {
		if m.FieldsV1 == nil {
			continue
		}
		if fields, _ := m.FieldsV1.MarshalJSON(); bytes.Contains(fields, []byte(`"f:podCIDR"`)) {
			n.Allocator = m.Manager
		}
	}
	return n
}

// ByKubernetes reports whether Kubernetes or a cloud provider has allocated the CIDRs.
func (n Node) ByKubernetes() bool {
	return strings.HasSuffix(n.Allocator, "controller-manager") || n.Allocator == "k3s"
}

func (n Node) waits() bool { return len(n.CIDRs) == 0 && !n.unsupported }
