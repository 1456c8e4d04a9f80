package watch

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/client-go/rest"

	"causeway/identity"
	"causeway/k8s"
)

const eksNode = "ip-10-0-1-2.ec2.internal"

func TestBackendsHaveTheMeshNameOfTheirNode(t *testing.T) {
	data, err := (&discoveryv1.Endpoint{Addresses: []string{"10.0.1.7"}, NodeName: new(eksNode)}).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	var names nodeNames
	b, _, err := readEndpoint(data, newInterner(&names))
	if err != nil || b.Node != identity.NodeLabel(eksNode) || names.object(b.Node) != eksNode {
		t.Errorf("the backend is on %q, whose Node is %q: %v", b.Node, names.object(b.Node), err)
	}
}

// A node without a Node is removed from the mesh, so a shortened name must be found.
func TestHasNodeByItsMeshName(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch r.URL.Path {
		case "/api/v1/nodes":
			fmt.Fprintf(w, `{"items": [{"metadata": {"name": %q}}]}`, eksNode)
		case "/api/v1/nodes/" + eksNode:
			fmt.Fprint(w, `{}`)
		default:
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	defer server.Close()
	core, err := k8s.CoreClient(&rest.Config{Host: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	s := &Source{core: core}
	for range 2 { // The second time, the name is known.
		for name, want := range map[string]bool{eksNode: true, "ip-10-0-9-9.ec2.internal": false, "node1": false} {
			if got, err := s.HasNode(t.Context(), identity.NodeLabel(name)); err != nil || got != want {
				t.Errorf("%s: got %t, %v", name, got, err)
			}
		}
	}
}
