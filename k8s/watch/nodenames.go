package watch

import (
	"cmp"
	"context"
	"encoding/json"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/identity"
)

// maxNodeNames bounds nodeNames in a cluster whose nodes come and go. It is
// several times the number of nodes that Kubernetes supports.
const maxNodeNames = 1 << 16

// nodeNames maps the mesh's node names back to those of the Node objects, where
// identity.NodeLabel has changed them. It is safe for concurrent use.
type nodeNames struct {
	mu      sync.Mutex
	objects map[string]string
}

// label returns the mesh's name for a Node, and remembers it.
func (n *nodeNames) label(object string) string {
	label := identity.NodeLabel(object)
	if label != object {
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.objects == nil || len(n.objects) >= maxNodeNames {
			n.objects = map[string]string{}
		}
		n.objects[label] = object
	}
	return label
}

// object returns the name of the Node that has the label, or "" if it is the
// same or not known.
func (n *nodeNames) object(label string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.objects[label]
}

// HasNode reports whether the cluster has a Node with that name in the mesh.
func (s *Source) HasNode(ctx context.Context, name string) (bool, error) {
	object := s.names.object(name)
	err := s.core.Get().Resource("nodes").Name(cmp.Or(object, name)).Do(ctx).Error()
	switch {
	case !apierrors.IsNotFound(err):
		return err == nil, err
	case object != "":
		return false, nil
	}
	// The name may be the label of a Node that has not been seen yet.
	_, err = s.NodeNames(ctx)
	return s.names.object(name) != "", err
}

// NodeNames returns the names that the cluster's Nodes have in the mesh.
func (s *Source) NodeNames(ctx context.Context) (names []string, _ error) {
	data, err := s.core.Get().Resource("nodes").Param("resourceVersion", "0").
		SetHeader("Accept", "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json").
		Do(ctx).Raw()
	if err != nil {
		return nil, err
	}
	var list metav1.PartialObjectMetadataList
	if err := json.Unmarshal(data, &list); err != nil {
		return nil, err
	}
	for _, node := range list.Items {
		names = append(names, s.names.label(node.Name))
	}
	return names, nil
}
